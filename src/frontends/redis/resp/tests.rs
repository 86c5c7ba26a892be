//! Tests of request parsing and reply encoding.
use super::*;

const LIMITS: RespLimits = RespLimits { args_max: 4, bytes_max: 64 };

/// Parses requests and joins their arguments with `|`. Checks that the result is the same for any chunk size.
fn read(bytes: &[u8]) -> Vec<String> {
    let in_chunks = |size: usize| {
        let (mut reader, mut requests) = (RequestReader::default(), Vec::new());
        let mut input = BytesMut::new();
        for chunk in bytes.chunks(size) {
            input.extend(chunk);
            while let Some(next) = reader.next(&mut input, LIMITS).transpose() {
                requests.push(match &next {
                    Ok(RespRequest::Command(args)) => args.join(&b'|').escape_ascii().to_string(),
                    Ok(RespRequest::TooLarge) => "too large".to_owned(),
                    Err(error) => error.to_string(),
                });
                if next.is_err() {
                    return requests;
                }
            }
        }
        requests
    };
    let whole = in_chunks(bytes.len());
    for size in 1..8 {
        assert_eq!(in_chunks(size), whole, "in chunks of {size}");
    }
    whole
}

#[test]
fn arguments_are_binary_safe_and_empty_requests_are_skipped() {
    let bytes = b"*0\r\n\r\n*-1\r\n*3\r\n$3\r\nSET\r\n$0\r\n\r\n$3\r\n\r\n\xff\r\nPING\n";
    assert_eq!(read(bytes), [r"SET||\r\n\xff", "PING"]);
}

#[test]
fn inline_commands_support_quotes_and_escapes() {
    let line = br#"  set a"b c" "\x41\n\q" 'it\'s \n' """#;
    assert_eq!(read(&[line, &b"\r\n"[..]].concat()), [r"set|ab c|A\nq|it\'s \\n|"]);
}

#[test]
fn a_request_beyond_the_limits_is_skipped_and_the_next_one_is_read() {
    let long = format!("*3\r\n$1\r\na\r\n$99\r\n{}\r\n$1\r\nb\r\nPING\r\n", "x".repeat(99));
    assert_eq!(read(long.as_bytes()), ["too large", "PING"]);
    let many = format!("*5\r\n{}PING\r\n", "$1\r\na\r\n".repeat(5));
    assert_eq!(read(many.as_bytes()), ["too large", "PING"]);
}

#[test]
fn a_skipped_request_is_not_buffered() {
    let mut reader = RequestReader::default();
    let mut input = BytesMut::from("*1\r\n$500000000\r\n");
    for _ in 0..1_000 {
        assert_eq!(reader.next(&mut input, LIMITS), Ok(None));
        assert_eq!(input.len(), 0);
        input.extend([0; 1_000]);
    }
}

#[test]
fn each_protocol_error_is_detected() {
    for (bytes, error) in [
        ("*x\r\n", ProtocolError::MultibulkLength),
        ("*3000000000\r\n", ProtocolError::MultibulkLength),
        (&"*1".repeat(20), ProtocolError::MultibulkLength),
        ("*1\r\n$-1\r\n", ProtocolError::BulkLength),
        ("*1\r\n$600000000\r\n", ProtocolError::BulkLength),
        ("*1\r\n:1\r\n", ProtocolError::UnexpectedType(b':')),
        ("*1\r\n$1\r\nabc\r\n", ProtocolError::MissingCrlf),
        ("get \"a\r\n", ProtocolError::UnbalancedQuotes),
        ("get 'a'b\r\n", ProtocolError::UnbalancedQuotes),
        (&"a".repeat(66_000), ProtocolError::InlineTooLong),
    ] {
        assert_eq!(read(bytes.as_bytes()), [error.to_string()]);
    }
}

#[test]
fn only_canonical_integers_are_accepted() {
    for number in [0, 7, -7, i64::MAX, i64::MIN] {
        assert_eq!(parse_integer(number.to_string().as_bytes()), Some(number));
    }
    for text in ["", "-", "-0", "01", "+1", " 1", "1 ", "1.0", "9223372036854775808"] {
        assert_eq!(parse_integer(text.as_bytes()), None, "{text:?}");
    }
}

#[test]
fn replies_are_encoded_for_resp2_and_resp3() {
    let items = vec![Resp::Nil, Resp::NilArray, Resp::Integer(i64::MIN), Resp::error("E a\r\nb")];
    let reply = Resp::map([("a", Resp::Push(items)), ("b", Resp::Verbatim("c".to_owned()))]);
    let written = |version| {
        let mut out = BytesMut::new();
        reply.write(version, &mut out);
        String::from_utf8(out.into()).expect("text").replace("\r\n", ",")
    };
    let rest = ":-9223372036854775808,-E a  b,$1,b";
    assert_eq!(written(RespVersion::Two), format!("*4,$1,a,*4,$-1,*-1,{rest},$1,c,"));
    assert_eq!(written(RespVersion::Three), format!("%2,$1,a,>4,_,_,{rest},=5,txt:c,"));
}
