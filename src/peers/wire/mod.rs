//! Sockets, TLS streams and frames: the layers below every protocol between hosts.
//!
//! # Peer protocol
//!
//! "bincode" means bincode 2 in its standard configuration, and "LE" little-endian.
//!
//! Connections use TLS 1.3 with certificates at both ends and no session tickets. The application
//! protocol is `keepfs-0.2`, or `keepfs-pieces` with 0.1.9. They carry the frames of `frame.rs`, in
//! version 3, of these kinds:
//!
//! - 1, 2: `Hello` (at most 4 KiB) and `Welcome`: the sender's identity, and whether it is
//!   admitted; bincode
//! - 3: a replica message
//! - 4, 5: `Redeem` and `Grant` (join tokens)
//! - 6, 7: observer messages
//! - 8: a value of a call
//! - 9, 10: a piece of a frame, and its last piece
//! - 11, 12: the paths that an observer wants, and the blocks of an image that it has
//! - 16 to 20: the bulk channel: request, data (at most 256 KiB), ready, receipt, error
//!
//! The dialer's first frame is a `Hello`. Each kind has a maximum length. A longer frame ends the
//! connection before it is read. A replica dials each other replica twice with the same `Hello`.
//! The second connection carries heartbeats, keep-alives and read index messages.
//!
//! # Replica messages
//!
//! The payload is a `PeerMessage` in bincode. Read leases, early acknowledgments and other signals
//! travel in spare fields of these and of the observers' messages. `session/signals.rs` lists them.
//!
//! `Stand`, `Recall` and `Discharge` are unused, and keep their numbers.
//!
//! # Observer messages
//!
//! Kinds 6 and 7 carry an observer's requests (at most 4 MiB) and its replica's messages, in
//! bincode. Entries have the same form as in the log, preceded by the index of the first.
//!
//! An observer reports the inodes that it has served as 16-bit marks. A mark is the upper 16 bits
//! of the inode number times 0x9e3779b97f4a7c15.
//!
//! Between observers, the two kinds carry the SHA-256 of a payload of entries that a replica has
//! announced, and that payload.
//!
//! # Calls
//!
//! A call begins as a request on the bulk channel. Its frames carry values of the service `backup`,
//! or bytes of the service `control` as on the control socket. The service `members` sends one JSON
//! string with the replica's view of the members. The service `backup-inspect` serves an observer's
//! console (`src/backup/inspect/protocol.rs`). Only replicas may call `backup-free`
//! (`src/backup/free/protocol.rs`).
//!
//! An observer without a cache calls the service `prepare-restart` on each replica before a
//! restart. The replica writes a snapshot if its log is long, and answers with an empty frame.
//!
//! A replica with a stalled disk calls the service `disk-stall` on each peer. It sends a JSON
//! string with `member`, `data` and `seconds` four times a second, and hangs up when the stall
//! ends.
//!
//! Each replica keeps a call to the service `health` open on each peer, and sends a JSON string
//! with `disk`, `lost_mount` and `wrong_key_file` every second. A report is valid for 15 s.
//!
//! An observer calls `observer-record` with a JSON string: its mount's `path`, and the `state`
//! `mounted`, `lost` or `retired`. The replica writes or removes `/backup/.observers/HOST@CRC`,
//! where `CRC` is the CRC-32 of the path. That file is JSON with `host`, `path`, `key`, `token`,
//! `mounted` and `signers`.
//!
//! An observer calls `renew-certificate` without a request. During a key rotation, it receives the
//! certificates of both CAs, and an endorsement by each.
//!
//! Observers and replicas read the history's blocks through the call `history-select`. They send a
//! `Selection` (`src/tree/history/keys.rs`), and receive blocks from its zxid backward, with at
//! least the selected records.
//!
//! Commands with `--cluster` call the service `query` (`src/admin/query.rs`).
//!
//! # Pieces
//!
//! A frame of kind 6, 7 or 12 can be split into pieces of at most 32 KiB. Whole frames may come
//! between. A second connection, as between replicas, would halve the number of observers per
//! replica.
//!
//! The pacer's period is 100 ms plus two round trips, and its window at least 16 KiB. In return for
//! short queues, keepfs yields to other programs that fill them.
//!
//! # Certificates
//!
//! The cluster's certificate authority (CA) uses Ed25519. Its seed is HKDF-SHA256 of the cluster
//! key, with salt `keepfs` and info `certificate authority 1`. Its certificate is identical on
//! every host: serial 1, valid from 1970 to 9999, named after its public key. Dates are never
//! checked.
//!
//! The CA signs one certificate for each process, with a fresh Ed25519 key at each start. The only
//! subject alternative name is the URI `keepfs:ROLE/NAME/INCARNATION/CLUSTER`:
//!
//! | Part | Value |
//! |---|---|
//! | ROLE | `replica` or `mount` |
//! | INCARNATION | 16 hex digits; for a mount, the id of its token |
//! | CLUSTER | 32 hex digits, or `-` during bootstrap or join |
//!
//! An endorsement is a certificate for a CA's own key, with the URI `keepfs-endorses:` and the
//! SHA-256 of another certificate in hex. A peer's certificate is also accepted if its chain has an
//! endorsement of it by a trusted CA. A listening replica's chain ends with the certificates of the
//! CAs that it has retired.
//!
//! # Join tokens
//!
//! A token is `keepfs-token-` followed by hex digits. They encode, in bincode:
//!
//! 1. the addresses;
//! 2. the SHA-256 of the CA's certificate;
//! 3. the token's id and role;
//! 4. the MAC of those: HMAC-SHA256 with a key derived from the cluster key (info `tokens 1`).
//!
//! The log records what a token allows (`IssueToken`), its uses (`RedeemToken`) and its revocation
//! (`RevokeToken`). The tree keeps the record until the token expires. It keeps that of a used
//! mount token until the token is revoked. A scope is only in that record, not in the token or a
//! certificate. The record identifies a mount by the number of its certificate, which also names
//! its sessions.
//!
//! A host that joins with a token first sends a `Redeem` frame. It contains the id with its MAC,
//! the host's name, and one of these:
//!
//! - For a replica, a number of its own.
//! - For a mount, an Ed25519 public key (32 bytes) and that key's signature over the bincode of
//!   (`keepfs mount's key 1`, the key, the id with its MAC, the name).
//!
//! The answer is a `Grant`: the text of the key file, or a certificate and the CAs' (DER), or the
//! reason for a refusal.

pub(crate) mod backlog;
pub(crate) mod dial;
mod fragments;
pub mod frame;
pub mod framed;
mod pacer;
pub(crate) mod polled;
pub(crate) mod socket;
pub(crate) mod split;
pub(super) mod tcp_info;
pub(crate) mod tls_stream;
