//! The kernel's counters of a TCP connection.

use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// `struct tcp_info` of `linux/tcp.h` as of Linux 5.4. The `libc` crate's differs between targets.
#[repr(C)]
#[derive(Default)]
struct RawTcpInfo {
    state: u8,
    _at_1: [u8; 15],
    snd_mss: u32,
    _at_20: [u32; 12],
    rtt: u32,
    _at_72: [u32; 12],
    bytes_acked: u64,
    _at_128: [u32; 5],
    min_rtt: u32,
    _at_152: [u32; 19],
    snd_wnd: u32,
}

const TCP_ESTABLISHED: u8 = 1;

impl RawTcpInfo {
    /// Returns `None` if the connection is closing, or the kernel lacks a counter.
    fn of_established(stream: &TcpStream) -> Option<RawTcpInfo> {
        let (mut raw, mut length) =
            (RawTcpInfo::default(), size_of::<RawTcpInfo>() as libc::socklen_t);
        let (socket, value) = (stream.as_raw_fd(), (&raw mut raw).cast());
        // SAFETY: the kernel writes at most `length` bytes to `raw`, which consists of integers.
        let result = unsafe {
            libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, value, &mut length)
        };
        let is_complete = result == 0 && length as usize == size_of::<RawTcpInfo>();
        (is_complete && raw.state == TCP_ESTABLISHED).then_some(raw)
    }
}

/// Returns the kernel's smoothed round-trip time, or `None` if the connection is closing.
pub(crate) fn round_trip(stream: &TcpStream) -> Option<Duration> {
    RawTcpInfo::of_established(stream).map(|raw| Duration::from_micros(raw.rtt.into()))
}

/// Returns the shortest round-trip time of the last minutes, or `None` if the connection is
/// closing. With data in both directions, delayed acknowledgments add up to 40 ms to
/// [`round_trip`], but not to this.
pub(crate) fn shortest_round_trip(stream: &TcpStream) -> Option<Duration> {
    RawTcpInfo::of_established(stream).map(|raw| Duration::from_micros(raw.min_rtt.into()))
}

/// The sending side of a connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TcpInfo {
    /// Bytes that the peer has acknowledged since the connection began.
    pub acknowledged: u64,
    /// Bytes that were written and are not acknowledged yet, sent or not.
    pub outstanding: u64,
    pub segment_bytes: u64,
    pub shortest_round_trip: Duration,
}

impl TcpInfo {
    /// Returns `None` if the connection is closing, the peer's receive window is closed, or the
    /// kernel lacks a counter.
    pub(super) fn of_flowing(stream: &TcpStream) -> Option<TcpInfo> {
        let raw = RawTcpInfo::of_established(stream)?;
        let flows = raw.snd_wnd >= raw.snd_mss;
        let outstanding = send_queue_bytes(stream)?;
        flows.then(|| TcpInfo {
            acknowledged: raw.bytes_acked,
            outstanding,
            segment_bytes: raw.snd_mss.into(),
            shortest_round_trip: Duration::from_micros(raw.min_rtt.into()),
        })
    }
}

/// Notices that a backlog crosses the link. The writer cannot tell, because the socket's buffer may
/// take all of it at once.
#[derive(Default)]
pub(crate) struct UploadWatch {
    acknowledged: AtomicU64,
}

impl UploadWatch {
    /// More than control messages leave outstanding, and less than the pacer's smallest window.
    const BACKLOG_BYTES_MIN: u64 = 8 << 10;

    /// Returns whether there is a backlog, and the peer has acknowledged bytes since the last call.
    pub(crate) fn has_advanced(&self, stream: &TcpStream) -> bool {
        let Some(raw) = RawTcpInfo::of_established(stream) else { return false };

        self.acknowledged.swap(raw.bytes_acked, Ordering::Relaxed) != raw.bytes_acked
            && send_queue_bytes(stream).is_some_and(|bytes| bytes >= Self::BACKLOG_BYTES_MIN)
    }
}

/// Returns the bytes that were written and are not acknowledged. The counters of `tcp_info` cannot
/// tell that: they count a packet twice if this host's own queue or firewall has dropped it.
fn send_queue_bytes(stream: &TcpStream) -> Option<u64> {
    let mut bytes: libc::c_int = 0;
    // SAFETY: on a socket, this request (SIOCOUTQ) writes one `int` to `bytes`.
    let result = unsafe { libc::ioctl(stream.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
    u64::try_from(bytes).ok().filter(|_| result == 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::net::TcpListener;
    use std::time::Instant;

    fn wait_until(holds: impl Fn() -> bool) {
        let deadline = Instant::now() + Duration::from_secs(30);
        while !holds() {
            assert!(Instant::now() < deadline);
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn written_bytes_are_counted_until_the_peer_stops_reading() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let before = TcpInfo::of_flowing(&stream).unwrap();
        assert!(before.segment_bytes >= 536 && before.shortest_round_trip.as_secs() < 5);
        stream.write_all(&[0; 1000]).unwrap();
        let acknowledged = before.acknowledged + 1000;
        wait_until(|| {
            let info = TcpInfo::of_flowing(&stream).unwrap();
            (info.acknowledged, info.outstanding) == (acknowledged, 0)
        });

        stream.set_nonblocking(true).unwrap();
        wait_until(|| {
            while (&stream).write(&[0; 64 << 10]).is_ok() {}
            TcpInfo::of_flowing(&stream).is_none()
        });
    }
}
