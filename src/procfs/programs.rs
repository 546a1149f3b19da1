//! What keepfs knows about programs, by their names.
//!
//! FUSE does not say for whom a process acts, and the system calls of `mv` in a script look like
//! those of a service. This table is the only place that tells programs apart. An unknown program
//! has no trait, and each trait says what follows from that.
//!
//! The table is frozen, and `tests/tidy/programs.rs` pins it.

use Trait::{
    Archiver, Copier, Editor, FileUtility, Keepfs, OneJob, Patcher, Pruner, Regrouper, Replacer,
    Seeker, Server, Shell, Spreader, Wrapper,
};

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Trait {
    /// It runs separate commands. An unknown program is paused like any holder of a lock, and its
    /// failure spoils a backup that it writes.
    Shell,
    /// It creates or renames files for its caller, or runs commands that do. An unknown program
    /// owns its entries, so none outlasts a service that has died.
    FileUtility,
    /// It runs one command for its caller and waits for it, perhaps in another session.
    Wrapper,
    /// It does one job and exits, however long it pauses. An undo covers only a burst of an unknown
    /// program's changes.
    OneJob,
    /// Its descendants belong to its command. Those of an unknown program are undone one by one.
    Spreader,
    /// It starts a process group or session in the middle of a command.
    Regrouper,
    /// It removes a file in order to create it, with the same request as `rm`. While an unknown
    /// program does that, the file is missing even in an atomic directory.
    Replacer,
    /// It gives a copy the mode of its source. The `chmod` of an unknown program changes an ACL.
    Copier,
    /// It writes from start to end, but fails if it cannot seek. To an unknown program, a backup
    /// stream is like a pipe.
    Seeker,
    /// It starts a compressor to write its output.
    Archiver,
    /// It keeps backup and swap files. In `/zk`, such a file of an unknown program is a znode.
    Editor,
    /// It relies on the failure to remove a directory that has files. An unknown program may be
    /// removing a whole tree, in which it cannot list the new files that are still being written.
    Pruner,
    /// It writes a file under a temporary name. In `/zk`, that of an unknown program is a znode.
    Patcher,
    /// It can also run as a daemon, so its orphan does not count as one job.
    Server,
    /// Its commands `put` and `create` are file utilities.
    Keepfs,
}

struct Row {
    traits: &'static [Trait],
    /// Separated by spaces. The kernel cuts a name to 15 bytes.
    names: &'static str,
}

const TABLE: &[Row] = &[
    Row { traits: &[Shell], names: "ash bash busybox csh dash fish ksh ksh93 mksh sh tcsh zsh" },
    Row { traits: &[Wrapper], names: "doas flock runuser su time" },
    Row { traits: &[Wrapper, Regrouper], names: "sudo" },
    Row { traits: &[Wrapper, Regrouper, FileUtility], names: "timeout" },
    Row { traits: &[Copier], names: "bsdtar cp gtar install mv rsync tar" },
    Row { traits: &[Copier, Replacer], names: "unzip" },
    Row {
        traits: &[Editor],
        names: "editor emacs emacs-gtk emacs-lucid emacs-nox ex gvim joe mcedit micro nano nvim \
                pico vi view vim vim.basic vim.gtk3 vim.nox vim.tiny vimdiff",
    },
    Row { traits: &[Seeker], names: "cp install mv scp sftp sftp-server sshd sshd-session" },
    Row { traits: &[Pruner], names: "find rmdir" },
    Row { traits: &[Patcher], names: "patch" },
    Row { traits: &[Server], names: "rsync" },
    Row { traits: &[Keepfs], names: "keepfs" },
    Row { traits: &[FileUtility], names: "mkfifo mknod mktemp" },
    Row {
        traits: &[FileUtility, OneJob],
        names: "awk dd gawk mawk mkdir sed sponge tee touch truncate",
    },
    Row { traits: &[FileUtility, OneJob, Replacer], names: "cp install ln mv" },
    Row { traits: &[FileUtility, OneJob, Spreader], names: "find rsync xargs" },
    Row { traits: &[OneJob, Spreader], names: "fd fdfind git parallel" },
    Row { traits: &[OneJob, Spreader, Regrouper], names: "ansible ansible-playboo ansible-pull" },
    Row { traits: &[OneJob, Spreader, Replacer, Archiver], names: "bsdtar gtar tar" },
    Row {
        traits: &[OneJob],
        names: "bunzip2 bzip2 cat chgrp chmod chown cpio curl ed editor emacs ex gunzip gzip joe \
                mcedit micro nano nvim patch rename rm rmdir scp setfattr shred sort sudoedit \
                unzip vi view vim vim.basic vim.tiny wget xz zip zstd",
    },
];

impl Trait {
    /// Returns whether the program `name` is known to have this trait.
    pub fn applies_to(self, name: &str) -> bool {
        let rows = TABLE.iter().filter(|row| row.traits.contains(&self));
        rows.flat_map(|row| row.names.split(' ')).any(|known| known == name)
    }

    /// Like [`Trait::applies_to`], for the name of a thread or process. One that is gone has none.
    pub fn applies_to_thread(self, thread: u32) -> bool {
        super::name(thread).is_some_and(|name| self.applies_to(&name))
    }
}
