//! A client of the Redis protocol (RESP2).
use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::{Result, bail};

use super::READ_TIMEOUT;

pub(crate) struct Redis<S>(BufReader<S>);

impl Redis<TcpStream> {
    pub(crate) fn connect(address: SocketAddr) -> Result<Self> {
        Ok(Self(BufReader::new(super::connect(address)?)))
    }
}

impl Redis<UnixStream> {
    pub(crate) fn connect_unix(path: &Path) -> Result<Self> {
        let stream = UnixStream::connect(path)?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        Ok(Self(BufReader::new(stream)))
    }
}

impl<S: Read + Write> Redis<S> {
    pub(crate) fn call(&mut self, command: &[&str]) -> Result<Vec<String>> {
        let args = command.iter().map(|arg| format!("${}\r\n{arg}\r\n", arg.len()));
        let request = format!("*{}\r\n{}", command.len(), args.collect::<String>());
        self.0.get_mut().write_all(request.as_bytes())?;
        self.receive()
    }

    /// The next reply or push, as a flat list. Its strings must not contain line breaks.
    pub(crate) fn receive(&mut self) -> Result<Vec<String>> {
        let line = self.line()?;
        match line.split_at_checked(1) {
            Some(("+" | ":", text)) => Ok(vec![text.to_owned()]),
            Some(("$", "-1")) => Ok(vec![]),
            Some(("$", _)) => Ok(vec![self.line()?]),
            Some(("*", length)) => {
                let elements = (0..length.parse::<usize>()?).map(|_| self.receive());
                Ok(elements.collect::<Result<Vec<_>>>()?.concat())
            }
            _ => bail!("the node sent {line:?}"),
        }
    }

    fn line(&mut self) -> Result<String> {
        let mut line = String::new();
        self.0.read_line(&mut line)?;
        Ok(line.trim_end().to_owned())
    }
}
