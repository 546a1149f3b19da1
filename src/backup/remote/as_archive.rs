//! Sends a `backup` directory to a replica of 0.1.9 during a rolling upgrade. Such a replica takes
//! only a tar archive with the data of all files.

use crate::backup_api::directory::{Data, DirectoryListing, ListedEntry};
use crate::backup_api::streams::{DirectoryOutcome, StreamSink, wait};
use crate::backup_api::tar_header;
use crate::tree::Kind;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use tar::{Builder, EntryType};

const WRITE_BYTES: usize = 256 << 10;

pub(super) fn store(
    listing: &DirectoryListing,
    data: &mut dyn Read,
    begin: impl FnOnce() -> io::Result<Box<dyn StreamSink>>,
) -> io::Result<DirectoryOutcome> {
    let lacking = Vec::from_iter(listing.stored_data().filter(|it| it.size > 0));
    if !lacking.is_empty() {
        return Ok(DirectoryOutcome::Lacks(lacking));
    }

    let mut sink = begin()?;
    let output = BufWriter::with_capacity(WRITE_BYTES, SinkWriter { sink: &mut *sink, offset: 0 });
    write(&listing.entries, data, output)?;

    listing.work.flaw.iter().for_each(|why| sink.doubt(why));
    Ok(DirectoryOutcome::Stored(wait(|done| sink.finish(done))?, Vec::new()))
}

fn write(entries: &[ListedEntry], data: &mut dyn Read, output: impl Write) -> io::Result<()> {
    let mut tar = Builder::new(output);
    let mut first_names = BTreeMap::new();
    let mut names = Vec::new();

    for entry in entries {
        names.truncate(entry.depth as usize);
        names.push(OsStr::from_bytes(&entry.name));
        let path = PathBuf::from_iter(&names);

        let ListedEntry { kind, mode, uid, gid, device, modified, .. } = *entry;
        let Some(mut header) = tar_header::header(kind, mode, uid, gid, device)? else { continue };
        let mut pax = vec![tar_header::mtime(modified.0, modified.1)];
        pax.extend((kind == Kind::Symlink).then(|| tar_header::link_target(&entry.target)));
        pax.extend(entry.xattrs.iter().map(|(name, it)| tar_header::xattr(name, it.clone())));
        tar.append_pax_extensions(pax.iter().map(|(key, value)| (&**key, &**value)))?;

        let first = first_names.entry(entry.inode).or_insert_with(|| path.clone());
        if *first == path || entry.data.is_some() {
            let size = entry.data.map_or(0, Data::size);
            header.set_size(size);
            tar.append_data(&mut header, path, data.take(size))?;
        } else {
            header.set_entry_type(EntryType::Link);
            tar.append_link(&mut header, path, first)?;
        }
    }
    tar.into_inner()?.flush()
}

struct SinkWriter<'a> {
    sink: &'a mut dyn StreamSink,
    offset: u64,
}

impl Write for SinkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        wait(|done| self.sink.write(self.offset, bytes.to_vec(), done))?;
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
