//! A minimal blocking gRPC client for sequential unary calls. A client with an async runtime would
//! cost more than the operations being measured.

use std::io::{self, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The largest possible increment of the initial flow-control window, so that responses never
/// stall.
const WINDOW: u32 = (1 << 31) - 1 - 65_535;
/// HTTP/2 frame flags.
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;
const ACKNOWLEDGED: u8 = 1;

mod kind {
    pub const DATA: u8 = 0;
    pub const HEADERS: u8 = 1;
    pub const RESET: u8 = 3;
    pub const SETTINGS: u8 = 4;
    pub const PING: u8 = 6;
    pub const GO_AWAY: u8 = 7;
    pub const WINDOW_UPDATE: u8 = 8;
}

/// An HTTP/2 connection.
pub struct Channel {
    stream: BufReader<TcpStream>,
    authority: String,
    /// The stream id of the next call.
    id: u32,
}

struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

impl Channel {
    pub fn connect(address: &str) -> io::Result<Channel> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        let mut hello = PREFACE.to_vec();
        append(&mut hello, kind::SETTINGS, 0, 0, &[]);
        append(&mut hello, kind::WINDOW_UPDATE, 0, 0, &WINDOW.to_be_bytes());
        stream.write_all(&hello)?;
        Ok(Channel { stream: BufReader::new(stream), authority: address.to_owned(), id: 1 })
    }

    /// Calls `method` and returns the response. Both messages are encoded protocol buffers.
    pub fn call(&mut self, method: &str, message: &[u8]) -> io::Result<Vec<u8>> {
        let id = self.id;
        self.id += 2;
        let plain = [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat();
        let mut request = Vec::with_capacity(256);
        append(&mut request, kind::HEADERS, END_HEADERS, id, &self.headers(method));
        append(&mut request, kind::DATA, END_STREAM, id, &plain);
        self.stream.get_mut().write_all(&request)?;
        let mut response = Vec::new();
        loop {
            let frame = self.receive()?;
            // Only this call's reset counts. A server may also reset one that it has answered.
            if frame.stream == id && frame.kind == kind::RESET {
                return Err(io::Error::other(format!("{method} was reset")));
            }
            if frame.stream == id && frame.kind == kind::DATA {
                response.extend(frame.payload);
            }
            if frame.stream == id && frame.flags & END_STREAM != 0 {
                // A failed call returns only headers.
                return match response.len() {
                    0..5 => Err(io::Error::other(format!("{method} was refused"))),
                    _ => Ok(response.split_off(5)),
                };
            }
        }
    }

    /// Encodes the request headers in HPACK, using the static table where possible.
    fn headers(&self, method: &str) -> Vec<u8> {
        let (post, http) = (0x83, 0x86);
        let mut headers = vec![post, http];
        let mut field = |name: &[u8], value: &str| {
            headers.extend_from_slice(name);
            headers.push(value.len() as u8);
            headers.extend_from_slice(value.as_bytes());
        };
        field(&[4], method);
        field(&[1], &self.authority);
        field(&[0x0f, 0x10], "application/grpc");
        field(b"\0\x02te", "trailers");
        headers
    }

    /// Reads the next frame, and acknowledges it if it is a SETTINGS or PING frame.
    fn receive(&mut self) -> io::Result<Frame> {
        let mut header = [0; 9];
        self.stream.read_exact(&mut header)?;
        let length = u32::from_be_bytes([0, header[0], header[1], header[2]]);
        let stream = u32::from_be_bytes([header[5], header[6], header[7], header[8]]);
        let mut payload = vec![0; length as usize];
        self.stream.read_exact(&mut payload)?;
        let (kind, flags) = (header[3], header[4]);
        match kind {
            kind::GO_AWAY => return Err(ErrorKind::ConnectionReset.into()),
            kind::SETTINGS if flags & ACKNOWLEDGED == 0 => self.acknowledge(kind, &[])?,
            kind::PING if flags & ACKNOWLEDGED == 0 => self.acknowledge(kind, &payload)?,
            _ => {}
        }
        Ok(Frame { kind, flags, stream, payload })
    }

    fn acknowledge(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        let mut frame = Vec::new();
        append(&mut frame, kind, ACKNOWLEDGED, 0, payload);
        self.stream.get_mut().write_all(&frame)
    }
}

fn append(to: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    to.extend_from_slice(&(payload.len() as u32).to_be_bytes()[1..]);
    to.extend_from_slice(&[kind, flags]);
    to.extend_from_slice(&stream.to_be_bytes());
    to.extend_from_slice(payload);
}
