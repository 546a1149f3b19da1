//! Workloads on plain files: registers, appends, visibility probes and large writes.

use super::client::{Client, read_number, write_number};
use crate::faults::history::{Append, Bulk, Content, Host, Probe, Read, Register, Write};
use rustix::fs::{Mode, OFlags, openat};
use std::fs::{self, File};
use std::io::{self, Write as _};

pub const REGISTERS: &str = "run/registers";
pub const ATOMIC: &str = "run/atomic";
pub const APPENDS: &str = "run/appends";
pub const PROBED: &str = "run/probed";
const BULK: &str = "run/bulk";
const BULK_BYTES: usize = 512 << 10;
/// Appends move on to a new file this often, so that none reaches `max_file_size`.
const APPEND_FILE_SECONDS: u64 = 60;

fn directory_of(register: Register) -> &'static str {
    if register == Register::Draft { ATOMIC } else { REGISTERS }
}

pub fn register_path(register: Register) -> String {
    format!("{}/{register:?}", directory_of(register))
}

pub fn use_register(client: &Client) {
    let register = Register::ALL[client.roll(Register::ALL.len())];
    match client.roll(5) {
        0 | 1 => write_register(client, register),
        2 | 3 => read_register(client, register, true),
        _ => read_register(client, register, false),
    };
}

fn write_register(client: &Client, register: Register) -> bool {
    let (path, value) = (client.path(&register_path(register)), client.unique());
    client.call(Write { register, value }, |_| match register {
        Register::InPlace => write_number(&File::options().write(true).open(&path)?, value),
        Register::Truncate => {
            write_number(&File::options().write(true).truncate(true).open(&path)?, value)
        }
        Register::Rename => {
            let draft = path.with_extension(value.to_string());
            write_number(&File::create_new(&draft)?, value)?;
            fs::rename(&draft, &path)
        }
        Register::Draft => {
            let mut file = File::options().write(true).truncate(true).open(&path)?;
            for half in Content::encode(value).chunks(Content::BYTES.div_ceil(2)) {
                file.write_all(half)?;
            }
            Ok(nix::unistd::close(file)?)
        }
    })
}

/// Opens the register through its directory's descriptor, so that one daemon serves both the
/// barrier and the read even if the host is restarted in between.
pub fn read_register(client: &Client, register: Register, after_fsync: bool) -> bool {
    client.call(Read { register, after_fsync, content: Content::Empty }, |read| {
        let directory = File::open(client.path(directory_of(register)))?;
        if after_fsync {
            directory.sync_all()?;
        }
        let file = openat(&directory, format!("{register:?}"), OFlags::RDONLY, Mode::empty())?;
        read.content = read_number(&File::from(file))?;
        Ok(())
    })
}

pub fn probe_visibility(client: &Client) {
    let reader = Host(client.roll(Host::COUNT));
    let writer = Host((reader.0 + 1 + client.roll(Host::COUNT - 1)) % Host::COUNT);
    let value = client.unique();
    client.call_on(reader, Probe { writer, saw_write: false }, |probe| {
        let source = File::open(client.path_on(reader, PROBED))?;
        source.sync_all()?;
        // This fills the reader's page cache, which the write has to invalidate.
        read_number(&source)?;
        let target = File::options().write(true).open(client.path_on(writer, PROBED))?;
        write_number(&target, value)?;
        probe.saw_write = read_number(&source)? == Content::Number(value);
        Ok(())
    });
}

pub fn append(client: &Client) {
    let (file, value) = (client.elapsed().as_secs() / APPEND_FILE_SECONDS, client.unique());
    client.call(Append { file, value }, |_| -> io::Result<()> {
        let path = client.path(&format!("{APPENDS}/{file}"));
        File::options().create(true).append(true).open(path)?.write_all(&Content::encode(value))
    });
}

pub fn write_bulk(client: &Client) {
    let (host, byte) = (Host(client.roll(Host::COUNT)), 1 + client.roll(255) as u8);
    client.call_on(host, Bulk, |_| fs::write(client.path_on(host, BULK), vec![byte; BULK_BYTES]));
}
