//! The public paths of earlier releases that have since been moved or renamed.
//!
//! Each public module here belongs to one module of the crate, which glob-imports it as
//! `#[doc(hidden)]`. Inside it, `pub use current as released` keeps a released name, and a nested
//! module stands in for a released module that no longer exists. Each `pub use` repeats the
//! attribute, because rustdoc does not pass it on from a glob import to a re-export.
//!
//! Only released paths are listed, by name, so that a new item does not appear under an old path.
//! The `api` test fails to compile if one is missing. Code in this crate uses the current paths.
//!
//! # Words in released names
//!
//! New names use the standard term in place of each of these.
//!
//! - `aside`: Temporary files of atomic writes
//! - `attentive`: In sync
//! - `bell`, `rouse`: Waker, wake
//! - `deserted`: The peer's process has exited
//! - `doubt`: In backups: mark as suspect or unverified. In a replica: rollback recovery.
//! - `form`: Storage options
//! - `found`, `founding`, `founders`: Bootstrap, initial members
//! - `guest`: Kind of observer
//! - `heal`: Repair
//! - `host`, in a manifest or the catalog: Backup node
//! - `order`: A request written to a control file
//! - `pledge`: Early acknowledgment, which only older releases give
//! - `revive`: Reindex
//! - `roll`: Job registry
//! - `slim`: Repack and rewrite indexes
//! - `spared`: An index that is retained for a reference list
//! - `Stranger`: A peer with an unexpected incarnation

/// Released names in `keepfs`.
pub mod root {
    #[doc(hidden)]
    pub use crate::util::{
        cow_map as cow, fsync as durable, mailbox, panics, prometheus as exposition, random,
        statvfs as volume,
    };

    pub mod bell {
        pub use crate::util::waker::Waker as Bell;
    }
}

/// Released names in `keepfs::backup`.
pub mod backup {
    #[doc(hidden)]
    pub use crate::backup::transfer::s3 as bucket;
    #[doc(hidden)]
    pub use crate::backup::{NewSecret as Made, file_id as files};

    pub mod beside {
        pub use crate::backup::catalog::sidecar::{
            CatalogRecords as Originals, Sidecar as Kept, has, names, parse, read, write,
        };
    }

    pub mod browsing {
        pub use crate::backup::read::browse::BrowseCache as Browsing;
    }

    pub mod catalogue {
        pub use crate::backup::catalog::{
            Access, Catalog as Catalogue, CopyPolicy as Terms, NewSnapshot as Recorded,
            RecordError as NotRecorded, RecoveredCatalog as Recognised, SNAPSHOTS,
            TreeCatalog as InTree, newest_first,
        };
    }

    pub mod credentials {
        pub use crate::backup::model::credentials::{
            Credentials, KeyFile, KeyFileKind as KeyOf, hexadecimal,
        };
    }

    pub mod entry {
        pub use crate::backup::model::entry::{
            Entry, EntryKind, StoredEntry as Found, hash_of_lengths, is_name,
        };
    }

    pub mod ledger {
        pub use crate::backup::store::ledger::{FileKey as Key, Ledger, now, path};
    }

    pub mod manifest {
        pub use crate::backup::model::manifest::{
            Holder, Kind, Manifest, Missed, Note, Packs, PruneRecord as Pruned, Run, State,
            Verified, timestamp,
        };
    }

    pub mod own {
        pub use crate::backup::repository::host_keys::{HostKey as Own, HostKeys as OwnKeys};
    }

    pub mod peers {
        pub use crate::backup::transfer::peers::{
            BucketStatus as InBucket, CLIENT, COPIES, CopyStatus as Here, LOCATION,
            Location as Place, Peer, PeerRequest as Name, Peers, Replicas,
            is_backup_running as is_at_work,
        };
    }

    pub mod rebuild {
        pub use crate::backup::repair::rebuild::{
            Action as Fate, FoundRepository as Found, Plan, Step,
        };
    }

    pub mod receipt {
        pub use crate::backup::transfer::receipt::{
            Inventory, Receipt, ReceiptReply as Answer, decode_file_list as asked,
            encode_file_list as question, verify_files as vouch,
        };
    }

    pub mod tally {
        pub use crate::backup::model::progress::{Missing, ProgressTracker as Tally};
    }

    pub mod verify {
        pub use crate::backup::read::verify::{Report, VerifyOptions as Wanted};
    }
}

/// Released names in `keepfs::backup::engine`.
pub mod backup_engine {
    #[doc(hidden)]
    pub use crate::backup::engine::{
        ExternalSnapshot as Foreign, PrunePlan as Leaner, SnapshotReader as Browsed,
        StreamReader as Stored, WriteObserver as Follower,
    };
}

/// Released names in `keepfs::backup::rest`.
pub mod backup_rest {
    #[doc(hidden)]
    pub use crate::backup::rest::RestListener as Place;
}

/// Released names in `keepfs::backup::restore`.
pub mod backup_restore {
    #[doc(hidden)]
    pub use crate::backup::restore::{
        Depth as Levels, OpenedTarget as Opened, RestoreOptions as How,
    };
}

/// Released names in `keepfs::backup::run`.
pub mod backup_run {
    #[doc(hidden)]
    pub use crate::backup::run::status::matrix;
    #[doc(hidden)]
    pub use crate::backup::run::{NodeStatus as Standing, node_statuses as standing};
}

/// Released names in `keepfs::backup::store`.
pub mod backup_store {
    #[doc(hidden)]
    pub use crate::backup::store::Residency as Holding;
}

/// Released names in `keepfs::backup::strategy`.
pub mod backup_strategy {
    #[doc(hidden)]
    pub use crate::backup::strategy::{StorageOptions as Form, jitter_delay as spread};
}

/// Released names in `keepfs::client`.
pub mod client {
    #[doc(hidden)]
    pub use crate::client::{ChangedPaths as News, LockRequest as Wish};
}

/// Released names in `keepfs::cluster`.
pub mod cluster {
    #[doc(hidden)]
    pub use crate::cluster::{
        CacheSubscriber as Audience, LimitHits as Reached, SessionCallback as Awaited,
    };

    pub mod belief {
        pub use crate::cluster::session_lease::SessionLease as Belief;
    }

    pub mod releases {
        pub use crate::cluster::release_queue::{
            CommitCallback as Through, Key, KeyPermit as Turn, PermitCallback as Next,
            ReleaseCallback as Then, ReleaseQueue as Releases,
        };
    }
}

/// Released names in `keepfs::cluster::feed`.
pub mod cluster_feed {
    #[doc(hidden)]
    pub use crate::cluster::feed::RecvError as Silence;
}

/// Released names in `keepfs::cluster::snapshots`.
pub mod cluster_snapshots {
    #[doc(hidden)]
    pub use crate::cluster::snapshots::SnapshotSummary as Described;
}

/// Released names in `keepfs::cluster::streams`.
pub mod cluster_streams {
    #[doc(hidden)]
    pub use crate::cluster::streams::{StoredStream as Kept, describe_failure as fate};
}

/// Released names in `keepfs::config`.
pub mod config {
    #[doc(hidden)]
    pub use crate::config::unknown_variables as strangers;
}

/// Released names in `keepfs::disk`.
pub mod disk {
    #[doc(hidden)]
    pub use crate::disk::{BootIds as Starts, permissions as private};
}

/// Released names in `keepfs::limits`.
pub mod limits {
    #[doc(hidden)]
    pub use crate::limits::PENDING_CHANGES_MAX as CHANGES_UNHEARD_MAX;
}

/// Released names in `keepfs::mount`.
pub mod mount {
    #[doc(hidden)]
    pub use crate::mount::{JobRegistry as Roll, LockStatus as Tenure};

    pub mod proc {
        pub use crate::procfs::{
            Descriptor, Process, all_processes, children, command_line_may_wait, descriptor,
            descriptors, exit_watch as watch, lent_descriptor_path, mount_table, own_cgroup,
            own_descriptor, own_descriptor_path, own_mount_table, own_mount_table_changes,
            stat_of_exiting, status, system_call_may_wait, this_thread, threads, user_map,
        };

        pub mod author {
            pub use crate::procfs::acting_process::acting_process as author;
            pub use crate::procfs::shells::is_shell;
        }

        pub mod covers {
            pub use crate::procfs::submounts::{Submounts as Covers, has_changed};
        }

        pub mod exits {
            pub use crate::procfs::exit_status::{ExitState as Fate, TrackedProcess as Tracked};
        }

        pub mod lockers {
            pub use crate::procfs::lock_fds::{ReadOnlyFd as Reader, locked_descriptor};
        }

        pub mod mounts {
            pub use crate::procfs::mountinfo::{
                MountInfo as Mounted, TYPE, all, at, containing as around,
                is_automount_trigger as is_trigger, is_read_only, seen_by,
                submount_paths as covered,
            };
        }

        pub mod pipes {
            pub use crate::procfs::pipes::{
                Pipe, stdin_pipe as feeding, upstream_writers as feeders, writers,
            };
        }

        pub mod powers {
            pub use crate::procfs::capabilities::Privileges as Powers;
        }

        pub mod processes {
            pub use crate::procfs::processes::{
                CloseCause as Ending, Interruption, ThreadState as Progress, close_cause as ending,
                command_line, descendants, field, group, has_termination_signal as is_asked_to_end,
                ignores, interruption, is_alive, is_being_killed, is_dying, name, pidfd,
                process_of, session, thread_state as progress, translate_pid as process_named_by,
                with_ancestors,
            };
        }

        pub mod search {
            pub use crate::procfs::fd_scan::{
                Items, Predicate as Judge, all, any, any_descriptor, descriptor, is_for_writing,
                open_flags, try_fdinfo as glance,
            };
        }
    }

    pub mod replay {
        pub use crate::mount::inotify::{
            Device, EntryKey as Place, Event, InotifyReplay as Replay, ReplayInput as Heard,
            SnapshotDiff as Jump, events,
        };
        pub use crate::mount::released::{missed_events as missed, start_replay as start};

        pub mod actions {
            pub use crate::mount::inotify::helper::actions::{
                Action, EntryType as What, GREETING, Path, run, send,
            };
        }
    }
}

/// Released names in `keepfs::node`.
pub mod node {
    #[doc(hidden)]
    pub use crate::node::{DetachedClient as Departed, SessionCallback as Awaited};
}

/// Released names in `keepfs::node::offline`.
pub mod node_offline {
    #[doc(hidden)]
    pub use crate::node::offline::ForcedRecovery as Survivor;
}

/// Released names in `keepfs::observer`.
pub mod observer {
    #[doc(hidden)]
    pub use crate::observer::ObserverKind as Guest;
}

/// Released names in `keepfs::peers`.
pub mod peers {
    #[doc(hidden)]
    pub use crate::peers::rpc::{bulk, call};
    #[doc(hidden)]
    pub use crate::peers::wire::{frame, framed as connection};
    #[doc(hidden)]
    pub use crate::peers::{
        EnrollError as Denial, PeerReader as IntakeReader, ReadHalf as Hearing,
        WriteHalf as Speaking,
    };

    pub mod observing {
        pub use crate::peers::rpc::observer::{
            Digest, NEWEST_SNAPSHOT, Offer, ReplicaConnection as Followed, Request, SNAPSHOTS,
            Standing, Update, entries_frame, follow, update_frame,
        };
    }

    pub mod tier {
        pub use crate::peers::fanout::{
            FAN_OUT, RelayClient as Fed, RelayServer as Feeder, announcement,
        };
    }
}

/// Released functions of `keepfs::peers::identity`. This crate calls the `hex` crate instead.
pub mod peers_identity {
    /// Encodes `bytes` as lower-case hexadecimal.
    pub fn hex(bytes: &[u8]) -> String {
        hex::encode(bytes)
    }

    /// Decodes hexadecimal `text` into `bytes`. Returns `None` unless it is valid and fills `bytes`
    /// exactly.
    pub fn unhex(text: &str, bytes: &mut [u8]) -> Option<()> {
        hex::decode_to_slice(text, bytes).ok()
    }
}

/// Released names in `keepfs::replica`.
pub mod replica {
    #[doc(hidden)]
    pub use crate::replica::clients::observers as relay;
    #[doc(hidden)]
    pub use crate::replica::{
        IncarnationCheck as Meeting, ReadGate as Onlookers, merge_incarnations as keep_met,
    };
}

/// Released names in `keepfs::session`.
pub mod session {
    #[doc(hidden)]
    pub use crate::session::{
        LeaseAction as Need, PendingResult as Undelivered, revoke_grant as void_claim,
    };
}

/// Released names in `keepfs::tree`.
pub mod tree {
    #[doc(hidden)]
    pub use crate::tree::{
        AllocateMode as AllocateHow, EphemeralOptions as Terms, OwnerCommand as Deed,
        RenameMode as RenameHow, WritePosition as Place, XattrMode as XattrHow,
    };
}

/// The released names of renamed methods.
mod methods {
    use crate::backup::repository::Repository;
    use crate::backup::store::ledger::FileKey;
    use crate::backup::transfer::receipt::Receipt;
    use crate::client::{ChangedPaths, Changes, Files};
    use crate::error::Error;
    use crate::mount::inotify::{InotifyReplay, ReplayInput};
    use crate::peers::WriteHalf;
    use crate::peers::rpc::call::Call;
    use crate::tree::locks::Span;
    use crate::tree::{Ino, SessionId, Tree};
    use bincode::{Decode, Encode};
    use std::io;
    use std::time::{Duration, Instant};

    #[doc(hidden)]
    impl Call {
        pub fn set_patience(&mut self, timeout: Option<Duration>) -> io::Result<()> {
            self.set_timeout(timeout)
        }

        pub fn say(&mut self, value: &impl Encode) -> io::Result<()> {
            self.send(value)
        }

        pub fn hear<T: Decode<()>>(&mut self) -> io::Result<T> {
            self.receive()
        }
    }

    #[doc(hidden)]
    impl WriteHalf {
        pub fn set_patience(&self, read: Option<Duration>, write: Duration) -> io::Result<()> {
            self.set_timeouts(read, write)
        }
    }

    #[doc(hidden)]
    impl Files {
        pub fn hear(&self, changes: &Changes, deadline: Option<Instant>) -> Option<ChangedPaths> {
            self.next_changes(changes, deadline)
        }
    }

    #[doc(hidden)]
    impl InotifyReplay {
        pub fn hear(&self, inputs: Vec<ReplayInput>) {
            self.receive(inputs);
        }
    }

    #[doc(hidden)]
    impl Repository {
        pub fn vouch(&self, files: &[FileKey]) -> Result<Receipt, Error> {
            self.issue_receipt(files)
        }
    }

    #[doc(hidden)]
    impl Tree {
        pub fn is_memory_of_another(&self, ino: Ino, span: Span, session: SessionId) -> bool {
            self.is_foreign_sqlite_shm(ino, span, session)
        }
    }
}
