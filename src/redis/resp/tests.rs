//! What the reader makes of bytes, and which bytes an answer has.
use super::*;

const LIMITS: RespLimits = RespLimits { words_max: 4, bytes_max: 64 };

/// The requests in these bytes, with `|` between words. They are the same in pieces of any size.
fn read(bytes: &[u8]) -> Vec<String> {
    let in_pieces = |size: usize| {
        let (mut reader, mut got) = (RequestReader::default(), Vec::new());
        let mut input = BytesMut::new();
        for piece in bytes.chunks(size) {
            input.extend(piece);
            while let Some(next) = reader.next(&mut input, LIMITS).transpose() {
                got.push(match &next {
                    Ok(RespRequest::Command(words)) => words.join(&b'|').escape_ascii().to_string(),
                    Ok(RespRequest::TooLarge) => "too large".to_owned(),
                    Err(fault) => fault.to_string(),
                });
                if next.is_err() {
                    return got;
                }
            }
        }
        got
    };
    let whole = in_pieces(bytes.len());
    (1..8).for_each(|size| assert_eq!(in_pieces(size), whole, "in pieces of {size}"));
    whole
}

#[test]
fn words_are_any_bytes_and_empty_requests_are_passed_over() {
    let bytes = b"*0\r\n\r\n*-1\r\n*3\r\n$3\r\nSET\r\n$0\r\n\r\n$3\r\n\r\n\xff\r\nPING\n";
    assert_eq!(read(bytes), [r"SET||\r\n\xff", "PING"]);
}

#[test]
fn a_line_has_quotes_and_escapes() {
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
fn a_skipped_request_takes_no_memory() {
    let mut reader = RequestReader::default();
    let mut input = BytesMut::from("*1\r\n$500000000\r\n");
    for _ in 0..1_000 {
        assert_eq!(reader.next(&mut input, LIMITS), Ok(None));
        assert_eq!(input.len(), 0);
        input.extend([0; 1_000]);
    }
}

#[test]
fn each_fault_is_named() {
    for (bytes, fault) in [
        ("*x\r\n", RespFault::Count),
        ("*3000000000\r\n", RespFault::Count),
        (&"*1".repeat(20), RespFault::Count),
        ("*1\r\n$-1\r\n", RespFault::Length),
        ("*1\r\n$600000000\r\n", RespFault::Length),
        ("*1\r\n:1\r\n", RespFault::Mark(b':')),
        ("*1\r\n$1\r\nabc\r\n", RespFault::End),
        ("get \"a\r\n", RespFault::Quotes),
        ("get 'a'b\r\n", RespFault::Quotes),
        (&"a".repeat(66_000), RespFault::Line),
    ] {
        assert_eq!(read(bytes.as_bytes()), [fault.to_string()]);
    }
}

#[test]
fn numbers_have_one_spelling() {
    for number in [0, 7, -7, i64::MAX, i64::MIN] {
        assert_eq!(integer(number.to_string().as_bytes()), Some(number));
    }
    for text in ["", "-", "-0", "01", "+1", " 1", "1 ", "1.0", "9223372036854775808"] {
        assert_eq!(integer(text.as_bytes()), None, "{text:?}");
    }
}

#[test]
fn an_answer_has_the_bytes_of_its_version() {
    let items = vec![Resp::Nil, Resp::NilArray, Resp::Integer(i64::MIN), Resp::error("E a\r\nb")];
    let answer = Resp::map([("a", Resp::Push(items)), ("b", Resp::Text("c".to_owned()))]);
    let written = |version| {
        let mut out = BytesMut::new();
        answer.write(version, &mut out);
        String::from_utf8(out.into()).expect("text").replace("\r\n", ",")
    };
    let rest = ":-9223372036854775808,-E a  b,$1,b";
    assert_eq!(written(RespVersion::Two), format!("*4,$1,a,*4,$-1,*-1,{rest},$1,c,"));
    assert_eq!(written(RespVersion::Three), format!("%2,$1,a,>4,_,_,{rest},=5,txt:c,"));
}
