//! Declares every setting, in the order of the sample file.

use super::schema::{Setting, settings};
use super::{Size, Span};
use crate::cluster::mount_host::LostLock;
use crate::limits;
use crate::node::HistoryLimits;
use crate::zookeeper::settings::Settings as Listener;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

settings! {
    /// The settings of one daemon. Each field is the setting of the same name.
    #[non_exhaustive]
    pub struct Config;

    /// This replica's name in the cluster, also used as the host name of its session. 1 to 64
    /// letters, digits, dots, dashes or underscores. Default: the host name.
    name: Option<String> = None, example "\"web1\"";
    /// The data directory, which holds this replica's Raft log, Raft snapshots and backups. Every
    /// write waits for an fdatasync here, so a dedicated disk gives the lowest latency.
    /// `keepfs serve` requires it.
    data: Option<PathBuf> = None, example "\"/var/lib/keepfs\"";
    /// The HOST:PORT to listen on. Other replicas also connect to this address, unless `advertise`
    /// is set. `keepfs serve` requires it.
    listen: Option<String> = None, example "\"10.0.0.1:7411\"";
    /// The HOST:PORT at which other replicas reach this one. Set it if that differs from `listen`:
    /// with a wildcard address such as 0.0.0.0:7411, in a container, or behind NAT. Default:
    /// `listen`.
    advertise: Option<String> = None, example "\"10.0.0.1:7411\"";
    /// The file that holds the cluster key. It must be identical on every replica and have mode
    /// 0640 or less. `keepfs key` generates one. Default: `key` in the data directory, if it
    /// exists.
    key: Option<PathBuf> = None, example "\"/etc/keepfs.key\"";
    /// The initial members of a new cluster, each as NAME=HOST:PORT. Give all of them the same
    /// list. Needed only at the first start, and after all addresses have changed.
    bootstrap: Vec<String> = Vec::new(),
        example "[\"web1=10.0.0.1:7411\", \"web2=10.0.0.2:7411\", \"web3=10.0.0.3:7411\"]";
    /// The running cluster to join: the HOST:PORT of one or more members, or a single join token.
    /// Needed only at the first start.
    join: Vec<String> = Vec::new(), example "[\"10.0.0.1:7411\", \"10.0.0.2:7411\"]";
    /// The mount point of the tree. Without it, this replica votes and stores data but has no
    /// mount.
    mount: Option<PathBuf> = None, example "\"/keep\"";
    /// Mount options, separated by commas as in /etc/fstab: `ro`, `noexec`, `uid=`, `gid=`,
    /// `umask=` and `subtree=/DIR`. With `uid=`, `gid=` and `umask=`, every file is shown and
    /// checked with that owner, that group, and mode 0777 minus those bits. `subtree=` mounts only
    /// DIR. While the host is offline, reads of contents wait (`offline=wait`). With
    /// `offline=serve` they give the last contents, and with `offline=fail` names fail too. With
    /// `relaxed`, reads never wait, and may be stale. Default: the whole tree, writable, with its
    /// real owners and modes.
    mount_options: Option<String> = None, example "\"ro,subtree=/app\"";
    /// Whether all users of this host can access the mount, subject to the usual permission checks.
    /// If false, only the user that runs keepfs can. A user other than root needs user_allow_other
    /// in /etc/fuse.conf. Default: true for root, false for others.
    allow_other: Option<bool> = None, example "true";
    /// Whether inotify watchers on this host get events for changes made on other hosts. While such
    /// changes arrive, searching for watchers uses up to 2 % of a core, and each watched change
    /// costs about 0.3 ms of CPU time.
    inotify: bool = true;
    /// The directory of the admin socket, NAME.sock, which commands such as `keepfs member` use.
    /// `control` in the data directory links to the socket. Default: /run/keepfs for root,
    /// $XDG_RUNTIME_DIR/keepfs for others, or the data directory if neither is available.
    run: Option<PathBuf> = None, example "\"/run/keepfs\"";
    /// How long an operation waits for the cluster before it fails with EROFS or ETIMEDOUT. While
    /// the changes ahead of it make progress, it waits up to 30 times as long. A longer timeout
    /// rides out longer outages, but programs block for longer. 1s to 1h, and at least twice
    /// `election_timeout`, so that an ordinary leader change causes no errors.
    op_timeout: Span = Span::secs(10);
    /// How long a host may be silent before its session expires, which releases its locks and
    /// deletes its ephemeral entries. A shorter timeout frees a crashed host's locks sooner, but a
    /// pause or network fault is more likely to cost a live host its locks. 1s to 1h, and at least
    /// four times `election_timeout`, so that sessions survive a leader change.
    session_timeout: Span = Span::secs(10);
    /// How long a replica waits without hearing from a leader before it starts an election. Unless
    /// a majority misses the leader too, the wait is randomized up to twice this value. During an
    /// election, slow disks and each failed attempt extend it, up to 16 times. A shorter timeout
    /// speeds up failover, but risks needless elections. 100ms to 1m, and at least four times
    /// `heartbeat`, so that one late message causes no election. If `heartbeat` is over 125ms, the
    /// default is 1s.
    election_timeout: Span = Span::millis(500);
    /// The interval between an idle leader's heartbeats. A shorter interval allows a shorter
    /// `election_timeout`, but sends more messages. 10ms to 10s.
    heartbeat: Span = Span::millis(100);
    /// How long a write waits for a slow mount to drop the old data from its cache. After that,
    /// files that are already open or mapped there can show old data, but newly opened ones do not.
    /// A longer timeout lets such a mount delay writes more. 10ms to 10s, and at most `op_timeout`.
    visibility_timeout: Span = Span::millis(200);
    /// The maximum size of a file in the tree. Larger writes fail with EFBIG. Files are replicated
    /// through the Raft log, where one large entry delays all others. 4KiB to 16MiB. Read only when
    /// the cluster is bootstrapped; change it later with `keepfs limits`.
    max_file_size: Size = Size(limits::FILE_BYTES_DEFAULT);
    /// The maximum total size of the tree's file data, names and xattrs. Writes beyond it fail with
    /// ENOSPC. Every replica keeps the whole tree in memory. At least `max_file_size`. Read only
    /// when the cluster is bootstrapped; change it later with `keepfs limits`.
    max_tree_size: Size = Size(limits::TREE_BYTES_DEFAULT);
    /// The maximum number of files, directories and links. Creating more fails with ENOSPC. Each
    /// uses about 250 bytes of memory on every replica. At least 1000. Read only when the cluster
    /// is bootstrapped; change it later with `keepfs limits`.
    max_inodes: u64 = limits::INODES_DEFAULT;
    /// The interval in which every backup file on this replica is read and verified, a little at a
    /// time. A damaged file is repaired from a peer. A shorter interval finds damage sooner, but
    /// reads the disk more. New backups do not deduplicate against data that has not been verified
    /// within this interval. 1h to 365d.
    scrub: Span = Span::secs(30 * 86_400);
    /// How long this replica keeps the data of pruned backup snapshots. Within this period, an
    /// accidental or malicious prune can be undone, at the cost of disk space. It is also how long
    /// a replica may be offline before others take over its backup copies. 1s to 365d.
    grace: Span = Span::secs(7 * 86_400);
    /// This replica's failure domains, largest first: up to four names separated by slashes, such
    /// as a site and a rack. Backup copies are placed as far apart as these allow.
    location: Option<String> = None, example "\"paris/rack3\"";
    /// Where to keep an additional copy of all backups: an S3-compatible bucket, as
    /// `https://HOST/BUCKET[/PREFIX]`, or the absolute path of a directory on another disk. Give
    /// every replica the same bucket, but a directory only to those with its disk. Default: none.
    bucket: Option<String> = None, example "\"https://s3.example.org/backups/keepfs\"";
    /// The file with the credentials for `bucket`. It must have mode 0640 or less, and the lines
    /// AWS_ACCESS_KEY_ID=..., AWS_SECRET_ACCESS_KEY=... and AWS_REGION=... Default: the environment
    /// variables of those names, or the host's IAM role.
    bucket_credentials: Option<PathBuf> = None, example "\"/etc/keepfs-bucket.env\"";
    /// The HOST:PORT of the REST server through which stock `restic` and `rustic` can back up to
    /// this replica. A bare port accepts only local clients. `keepfs backup key restic NODE` shows
    /// how to connect. Default: no server.
    restic_listen: Option<String> = None, example "\"8000\"";
    /// A PEM file with the TLS certificate, chain and private key for `restic_listen`. Without it,
    /// the server accepts only local clients, because passwords would be sent in clear text.
    restic_certificate: Option<PathBuf> = None, example "\"/etc/keepfs-restic.pem\"";
    /// The shell command that is told when a problem of `keepfs status` begins or ends, or "off".
    /// It gets the text on standard input, and the facts in KEEPFS_SUBJECT and other variables. At
    /// most 4096 bytes. Default: a mail to root, if /usr/sbin/sendmail exists.
    notify: Option<String> = None, example "'mail -s \"$KEEPFS_SUBJECT\" ops@example.org'";
    /// The filter for the log on standard error: error, warn, info, debug or trace, overall or per
    /// module ("info,keepfs::mount=debug"). Use raft=info for the details of each election.
    log: String = "info,raft=warn,raft_engine=error,rustic_core=error".to_owned();
    /// The format of standard error: `text`, or `json` for one object per line, with the fields
    /// `time`, `level`, `target` and `message`.
    log_format: LogFormat = LogFormat::Text;
    /// Keep the tree mounted when the daemon gets SIGTERM or crashes. Programs then pause during a
    /// restart, and keep their open files and locks. `keepfs stop` and Ctrl-C unmount.
    persistent_mount: bool = false;
    /// What happens to the processes that hold a whole-file lock or a ticket when this host loses
    /// contact with the cluster. With `stop`, they and their descendants are stopped before the
    /// lock can pass on. They continue if the host still has it, and are killed if not. With
    /// `ignore`, they run on beside the next holder.
    lost_lock: LostLock = LostLock::Stop;
    /// The HOST:PORT on which to serve /healthz, /readyz, /metrics and the web console. A bare port
    /// means 127.0.0.1. Other hosts get the console only with `http_certificate`. Default: no
    /// listener.
    http: Option<String> = None, example "\"7480\"";
    /// A PEM file with the certificate, chain and private key for `http`, which then accepts only
    /// TLS. It is read again when it changes.
    http_certificate: Option<PathBuf> = None, example "\"/etc/keepfs-http.pem\"";
    /// How long this replica keeps the tree's changes, for `keepfs history` and `keepfs undo`. 0s
    /// turns the history off and deletes it. At most 366d.
    history: Span = Span(HistoryLimits::default().age);
    /// The most disk space that the history takes. Beyond it, or beyond a tenth of the filesystem,
    /// the oldest changes are dropped. 1MiB to 64GiB.
    history_size: Size = Size(HistoryLimits::default().bytes);
    /// How often the tree is saved to the backup node `.keepfs-tree`, if it has changed. Give all
    /// replicas the same value. 1s to 366d, or 0s for never.
    tree_backup: Span = Span::secs(3600);
    /// The HOST:PORT on which to serve ZooKeeper clients, without TLS. Their `/` is `/zk` in the
    /// tree. Anyone who can connect can use the znodes that ACLs leave open. Default: no listener.
    zookeeper: Option<String> = None, example "\"10.0.0.1:2181\"";
    /// The HOST:PORT on which to serve ZooKeeper clients with TLS, in addition to `zookeeper` or
    /// instead of it. It needs `zookeeper_certificate`. Default: no listener.
    zookeeper_tls: Option<String> = None, example "\"10.0.0.1:2281\"";
    /// Whether the port `zookeeper` also serves clients with TLS. It needs `zookeeper_certificate`.
    zookeeper_port_unification: bool = false;
    /// A PEM file with the certificate, chain and private key for ZooKeeper clients with TLS. It is
    /// read again when it changes.
    zookeeper_certificate: Option<PathBuf> = None, example "\"/etc/keepfs-zookeeper.pem\"";
    /// A PEM file with CA certificates. If it is set, each ZooKeeper client with TLS needs a
    /// certificate that one of them signed, whose subject becomes its `x509` identity. Default:
    /// clients present no certificate.
    zookeeper_client_ca: Option<PathBuf> = None, example "\"/etc/keepfs-zookeeper-ca.pem\"";
    /// The shortest session timeout that a ZooKeeper client is granted. 100ms to 24d.
    zookeeper_min_session_timeout: Span = Span(Listener::default().min_session_timeout);
    /// The longest session timeout that a ZooKeeper client is granted. A dead client keeps its
    /// locks and ephemeral znodes for its timeout. `zookeeper_min_session_timeout` to 24d.
    zookeeper_max_session_timeout: Span = Span(Listener::default().max_session_timeout);
    /// The maximum number of ZooKeeper connections from one IP address to this host. 0 means no
    /// limit.
    zookeeper_connections_per_address: usize = Listener::default().connections_per_address;
    /// The maximum size of a ZooKeeper request, like jute.maxbuffer. A larger one closes its
    /// connection. `max_file_size` also limits a znode's data. 4KiB to 16MiB.
    zookeeper_max_request_size: Size = Size(Listener::default().max_request_bytes as u64);
    /// The enabled four-letter words, or "*" for all: conf, cons, crst, dirs, dump, envi, isro,
    /// mntr, ruok, srst, srvr, stat, wchc, wchp and wchs. They need no login, and some reveal
    /// clients' addresses and the paths of znodes. srvr is always enabled.
    zookeeper_words: Vec<String> =
        Listener::default().words.iter().map(|word| word.name().to_owned()).collect();
    /// Whether ZooKeeper clients can create znodes with a time to live.
    zookeeper_ttl_nodes: bool = false;
    /// Whether this replica lists its client address in `/zookeeper/config`. Curator replaces its
    /// own addresses with that list, and older versions then lose their chroot. Give all replicas
    /// the same value.
    zookeeper_publish_addresses: bool = false;
    /// Whether `exists` and watch events need no READ permission, as before ZooKeeper 3.8.4 and
    /// 3.9.2. Any client can then see the Stat of every znode, and the path of every change.
    zookeeper_open_exists: bool = false;
    /// Whether the writes of this host's ZooKeeper clients fail beyond a hard limit in
    /// `/zookeeper/quota`, and are logged beyond a soft one. Hard limits always hold for writes
    /// through a mount.
    zookeeper_enforce_quota: bool = false;
    /// Whether this host, while it has no quorum, answers the reads of ZooKeeper clients that allow
    /// read-only mode. What they read may be stale, and their locks may be lost. It also enables
    /// the word isro, with which they look for a host that has a quorum.
    zookeeper_read_only_mode: bool = false;
    /// The interval at which empty containers and expired TTL znodes are deleted. The leader's
    /// value applies, even if it has no listener. 200ms to 24d.
    zookeeper_sweep_interval: Span = Span(Listener::default().sweep_interval);
    /// The `digest` identity of the administrator, who passes every ACL: the user, a colon, and the
    /// output of `printf %s USER:PASSWORD | openssl sha1 -binary | base64`. Default: none.
    zookeeper_super_digest: Option<String> = None, example "\"super:AAAAAAAAAAAAAAAAAAAAAAAAAAA=\"";
    /// The file with the users who can log in with SASL DIGEST-MD5. It must have mode 0640 or
    /// less, and one USER=PASSWORD on each line. Default: such logins fail.
    zookeeper_sasl_users: Option<PathBuf> = None, example "\"/etc/keepfs-zookeeper.users\"";
    /// The `sasl` identities of administrators, who pass every ACL.
    zookeeper_sasl_super_users: Vec<String> = Listener::default().sasl_super_users;
    /// The `x509` identity of an administrator: the certificate's subject in RFC 2253 form.
    /// Default: none.
    zookeeper_x509_super_user: Option<String> = None, example "\"CN=admin,O=Example\"";
    /// The keytab with which ZooKeeper clients' Kerberos tickets are verified. It must have mode
    /// 0640 or less, and is read for each login. It needs MIT's libgssapi_krb5. Default: Kerberos
    /// logins fail.
    zookeeper_keytab: Option<PathBuf> = None, example "\"/etc/keepfs-zookeeper.keytab\"";
    /// The SERVICE in this server's principal SERVICE/HOST@REALM. Tickets for other services in
    /// `zookeeper_keytab` are refused.
    zookeeper_kerberos_service: String = Listener::default().kerberos.service;
    /// Whether the `sasl` identity of a principal USER/HOST@REALM leaves out the host. It applies
    /// only to the default realm of krb5.conf.
    zookeeper_kerberos_remove_host: bool = false;
    /// Whether the `sasl` identity of a principal leaves out the realm. It applies only to the
    /// default realm of krb5.conf.
    zookeeper_kerberos_remove_realm: bool = false;
    /// The names of this cluster. A ZooKeeper client that expects another, with the scheme
    /// `ensemble`, is disconnected. Default: any name is accepted.
    zookeeper_ensemble_names: Vec<String> = Vec::new(), example "[\"production\"]";
    /// The schemes of which a ZooKeeper client must use one before its first request: sasl, x509 or
    /// digest. Any password satisfies digest. Default: anonymous clients are served.
    zookeeper_require_auth: Vec<String> = Vec::new(), example "[\"sasl\", \"x509\"]";
    /// Whether every ZooKeeper client of this host passes all ACLs.
    zookeeper_skip_acl: bool = false;
}

/// The format of the daemon's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum LogFormat {
    /// Lines for people to read.
    Text,
    /// One JSON object per line.
    Json,
}
