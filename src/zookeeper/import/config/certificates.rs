//! Loads the key and trust stores as the server will, so that the import reports what would fail.

use crate::util::escape;
use crate::zookeeper::auth::tls::Tls;
use crate::zookeeper::import::Progress;
use crate::zookeeper::settings::TlsSettings;

/// Warns if the server cannot start with these settings, and of the clients that it will refuse.
pub(super) fn check(settings: &TlsSettings, progress: &dyn Progress) {
    // The server stops at the first bad file. The operator should hear of both.
    let mut key_store_alone = settings.clone();
    key_store_alone.client_ca = None;
    let key_store_problem = Tls::load(&key_store_alone).err().map(|error| error.to_string());
    let problem = Tls::load(settings).err().map(|error| error.to_string());

    let warn = |problem: &str| {
        let text = format!("keepfs will not start until this is fixed: {problem}");
        progress.warn(&escape::message(text));
    };
    if let Some(problem) = &key_store_problem {
        warn(problem);
    }
    if let Some(problem) = problem.filter(|it| Some(it) != key_store_problem.as_ref()) {
        warn(&problem);
    }

    Tls::warnings(settings).into_iter().for_each(|it| progress.warn(&escape::message(it)));
    if settings.client_ca.is_some() {
        progress.warn(
            "keepfs refuses a client's certificate that has X.509 version 1 or is a CA's, unlike \
             ZooKeeper, and keys on the curve P-521; try each kind of client in a rehearsal",
        );
    }
}
