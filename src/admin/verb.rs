//! The kinds of admin requests, and their names in the protocol.

/// Defines [`Verb`] from each variant and its name.
macro_rules! verbs {
    ($($(#[$condition:meta])? $variant:ident = $name:literal,)*) => {
        /// The kind of an admin request.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Verb {
            $($(#[$condition])? $variant,)*
        }

        impl Verb {
            pub(super) fn name(self) -> &'static str {
                match self {
                    $($(#[$condition])? Verb::$variant => $name,)*
                }
            }

            /// Returns whether its arguments come with the caller's times and time zone.
            pub(super) fn is_of_backup(self) -> bool {
                self.name().starts_with("backup.")
            }

            /// Returns `None` for a verb of another version.
            pub(super) fn named(name: &str) -> Option<Verb> {
                match name {
                    $($(#[$condition])? $name => Some(Verb::$variant),)*
                    _ => None,
                }
            }
        }
    };
}

verbs! {
    BackupAbsent = "backup.absent",
    BackupAccept = "backup.accept",
    BackupCheck = "backup.check",
    BackupDelete = "backup.delete",
    BackupDiff = "backup.diff",
    BackupDrill = "backup.drill",
    BackupFind = "backup.find",
    BackupForget = "backup.forget",
    BackupFree = "backup.free",
    BackupFreePlan = "backup.free_plan",
    BackupHold = "backup.hold",
    BackupHost = "backup.host",
    BackupList = "backup.list",
    BackupLogin = "backup.login",
    BackupMatrix = "backup.matrix",
    BackupNewPassword = "backup.new_password",
    BackupPassword = "backup.password",
    BackupPause = "backup.pause",
    BackupPreview = "backup.preview",
    BackupPrune = "backup.prune",
    BackupQuorum = "backup.quorum",
    BackupRead = "backup.read",
    BackupRebuild = "backup.rebuild",
    BackupRecoveryKey = "backup.recovery_key",
    BackupRestic = "backup.restic",
    BackupRestored = "backup.restored",
    BackupRun = "backup.run",
    BackupSelect = "backup.select",
    BackupStatus = "backup.status",
    BackupUnlock = "backup.unlock",
    BackupVerify = "backup.verify",
    #[cfg(feature = "testing")]
    CatchUp = "testing.catch_up",
    ConsoleRevoke = "console.revoke",
    ExportActivity = "export.activity",
    ExportZookeeper = "export.zookeeper",
    FollowCutOver = "follow.cut_over",
    FollowReadiness = "follow.readiness",
    FollowView = "follow.view",
    KeyCutOff = "key.cut_off",
    Limits = "limits",
    LockBreak = "lock.break",
    Locks = "locks",
    MemberAdd = "member.add",
    MemberList = "member.list",
    MemberRemove = "member.remove",
    MemberReplace = "member.replace",
    MemberTransfer = "member.transfer",
    Mount = "mount",
    MountList = "mount.list",
    NotifyTest = "notify.test",
    Sessions = "sessions",
    Status = "status",
    TokenIssue = "token.issue",
    TokenIssueReader = "token.issue_reader",
    TokenIssueScoped = "token.issue_scoped",
    TokenList = "token.list",
    TokenRevoke = "token.revoke",
    TreeRestore = "tree.restore",
    TreeSave = "tree.save",
}
