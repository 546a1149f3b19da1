//! A buffered reader with look-ahead.

use std::io::{self, BufRead, Read};

const CAPACITY: usize = 128 << 10;

pub struct Input<'a> {
    source: &'a mut dyn Read,
    buffer: Vec<u8>,
    /// The unread part of `buffer`.
    start: usize,
    end: usize,
    /// The source is not read again after its end or its first error.
    is_exhausted: bool,
}

impl<'a> Input<'a> {
    pub fn new(source: &'a mut dyn Read) -> Input<'a> {
        Input { source, buffer: vec![0; CAPACITY], start: 0, end: 0, is_exhausted: false }
    }

    /// Returns the next `length` bytes without consuming them, or fewer at the end of the stream.
    pub fn peek(&mut self, length: usize) -> io::Result<&[u8]> {
        while self.end - self.start < length && !self.is_exhausted {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
            let read = self.source.read(&mut self.buffer[self.end..]);
            self.is_exhausted = !matches!(read, Ok(1..));
            self.end += read?;
        }
        Ok(&self.buffer[self.start..self.end.min(self.start + length)])
    }

    /// Consumes the next `N` bytes. Returns `None` if the stream ends before.
    pub fn array<const N: usize>(&mut self) -> io::Result<Option<[u8; N]>> {
        let bytes = self.peek(N)?.try_into().ok();
        self.consume(if bytes.is_some() { N } else { 0 });
        Ok(bytes)
    }

    /// Consumes `length` bytes. Returns false if the stream ends before.
    pub fn skip(&mut self, mut length: u64) -> io::Result<bool> {
        while length > 0 {
            let step = length.min(self.fill_buf()?.len() as u64);
            if step == 0 {
                return Ok(false);
            }
            self.consume(step as usize);
            length -= step;
        }
        Ok(true)
    }

    /// Makes `bytes` the next to be read.
    pub fn put_back(&mut self, bytes: &[u8]) {
        self.buffer.splice(..self.start, bytes.iter().copied());
        (self.start, self.end) = (0, self.end - self.start + bytes.len());
        self.buffer.resize(self.end.max(CAPACITY), 0);
    }

    /// Consumes zero bytes. Returns true if nothing follows them.
    pub fn ends_after_zeros(&mut self) -> io::Result<bool> {
        loop {
            let bytes = self.fill_buf()?;
            let (zeros, length) = (bytes.iter().take_while(|it| **it == 0).count(), bytes.len());
            self.consume(zeros);
            if zeros < length || length == 0 {
                return Ok(length == 0);
            }
        }
    }
}

impl BufRead for Input<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        self.peek(1)?;
        Ok(&self.buffer[self.start..self.end])
    }

    fn consume(&mut self, length: usize) {
        self.start += length;
    }
}

impl Read for Input<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buffer)?;
        self.consume(length);
        Ok(length)
    }
}
