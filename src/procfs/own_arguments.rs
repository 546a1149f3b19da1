//! Hides secrets in this process's command line, which every user can read.

use std::io;
use std::os::unix::fs::FileExt;

/// The position of `arg_start` among the fields of `stat` that follow the name.
const ARGUMENTS_FIELD: usize = 45;

/// Overwrites what follows `prefix` in each argument. Parse the arguments first, because
/// `std::env::args` reads the same memory.
pub(crate) fn hide_after(prefix: &str) -> io::Result<()> {
    let mut offset = 0;

    for argument in std::env::args_os() {
        if let Some(found) = memchr::memmem::find(argument.as_encoded_bytes(), prefix.as_bytes()) {
            let shown = found + prefix.len();
            overwrite(offset + shown, &argument.as_encoded_bytes()[shown..])?;
        }
        offset += argument.len() + 1;
    }
    Ok(())
}

/// Replaces `secret`, which is at `offset` in the command line.
fn overwrite(offset: usize, secret: &[u8]) -> io::Result<()> {
    let stat = super::own_stat()?;
    let field = stat.rsplit(')').next().and_then(|it| it.split_whitespace().nth(ARGUMENTS_FIELD));
    let start: u64 = field.and_then(|it| it.parse().ok()).ok_or(io::ErrorKind::InvalidData)?;
    let address = start + offset as u64;

    // An emulator, or a loader that is run by hand, has arguments of its own there.
    let memory = super::own_memory()?;
    let mut present = vec![0; secret.len()];
    memory.read_exact_at(&mut present, address)?;
    if present != secret {
        return Err(io::ErrorKind::InvalidData.into());
    }

    present.fill(b'x');
    memory.write_all_at(&present, address)
}
