//! A request's body: as long as its head says, as restic sends it, or in chunks, as rustic does.

use std::io::{self, BufRead, ErrorKind, Read};

/// Of the line before a chunk, bytes.
const LINE_MAX: u64 = 100;

/// Ends where the body does; an error if the connection ends first.
pub struct Body<R> {
    from: R,
    /// Of the body, or of this chunk, bytes.
    left: u64,
    next: Next,
}

/// What comes when nothing is left.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    First,
    Another,
    End,
    /// Nobody knows where the body ends.
    Nonsense,
}

impl<R: BufRead> Body<R> {
    /// Without a length it comes in chunks.
    pub fn new(from: R, length: Option<u64>) -> Body<R> {
        let next = if length.is_some() { Next::End } else { Next::First };
        Body { from, left: length.unwrap_or(0), next }
    }

    /// Reads what is left of it, if that is no more than so many bytes. Whether the next request
    /// follows.
    pub fn skip(&mut self, most: u64) -> bool {
        let is_short = self.left <= most;
        let skipped = is_short && io::copy(&mut self.take(most + 1), &mut io::sink()).is_ok();
        skipped && self.left == 0 && self.next == Next::End
    }

    fn begin_chunk(&mut self) -> io::Result<()> {
        let wrong = || io::Error::new(ErrorKind::InvalidData, "a chunk is not as it should be");
        let next = std::mem::replace(&mut self.next, Next::Nonsense);
        if next == Next::Nonsense || next == Next::Another && self.line()? != b"\r\n" {
            return Err(wrong());
        }
        let line = self.line()?;
        let Ok(httparse::Status::Complete((_, length))) = httparse::parse_chunk_size(&line) else {
            return Err(wrong());
        };
        // Nobody who is served here has anything to say after the last one.
        if length == 0 && self.line()? != b"\r\n" {
            return Err(wrong());
        }
        (self.left, self.next) = (length, if length == 0 { Next::End } else { Next::Another });
        Ok(())
    }

    fn line(&mut self) -> io::Result<Vec<u8>> {
        let mut line = Vec::new();
        (&mut self.from).take(LINE_MAX).read_until(b'\n', &mut line).map(|_| line)
    }
}

impl<R: BufRead> Read for Body<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.left == 0 && self.next != Next::End {
            self.begin_chunk()?;
        }
        let count = (&mut self.from).take(self.left).read(buffer)?;
        if count == 0 && self.left > 0 && !buffer.is_empty() {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.left -= count as u64;
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_ends_where_it_says_or_is_an_error() {
        let chunks = "2\r\nab\r\nA;x=y\r\n0123456789\r\n0\r\n\r\n";
        for (text, length) in [(chunks, None), ("ab0123456789", Some(12))] {
            let whole = format!("{text}next");
            let mut from = whole.as_bytes();
            assert_eq!(io::read_to_string(Body::new(&mut from, length)).unwrap(), "ab0123456789");
            assert_eq!(from, b"next");
            assert!(Body::new(whole.as_bytes(), length).skip(12));
            assert!(!Body::new(whole.as_bytes(), length).skip(10));
            for cut in 0..text.len() {
                assert!(io::read_to_string(Body::new(&text.as_bytes()[..cut], length)).is_err());
            }
        }
        for wrong in ["x\r\n", "1\r\nab\r\n0\r\n\r\n", "11111111111111111\r\n", "0\r\nA: b\r\n\r\n"]
        {
            let mut body = Body::new(wrong.as_bytes(), None);
            assert!(io::read_to_string(&mut body).is_err() && !body.skip(100), "{wrong:?}");
        }
    }
}
