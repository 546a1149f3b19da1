//! Files that `execve` closes.
//!
//! The kernel holds the process's exec lock until the daemon answers the close, and reads of some
//! of the process's `/proc` files wait for that lock. A daemon that read them would hang the mount,
//! the program and every `ps` on the host.

use crate::support;
use crate::support::mounted::Mounted;
use crate::support::shell::try_sh;
use crate::support::{can_mount, has_programs};
use std::time::Duration;

/// Time after which a script counts as hung.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Asserts that `script` succeeds and leaves `expected` in `$f`, and that its `/proc/PID/stat` is
/// readable while it runs.
fn assert_completes(mounted: &Mounted, script: &str, expected: &str) {
    let f = mounted.root(0).join("f");
    let script = format!(
        "export f={} m={}; echo old > $f
         ({script}) & p=$!
         for q in $p $(cat /proc/$p/task/$p/children 2> /dev/null); do cat /proc/$q/stat; done > /dev/null 2>&1 || true
         wait $p; [ \"$(cat $f)\" = '{expected}' ]",
        f.display(),
        mounted.root(0).display()
    );
    let result = try_sh_or_unmount(mounted, &script);
    assert_eq!(result.code, Some(0), "{script}\n{result:#?}");
}

/// Runs a script, and aborts the mount's connection if it hangs. A process that hangs in `execve`
/// cannot be killed in any other way.
fn try_sh_or_unmount(mounted: &Mounted, script: &str) -> support::shell::ScriptResult {
    let root = mounted.root(0).to_owned();
    let (done, is_done) = crossbeam_channel::bounded::<()>(0);
    let guard = std::thread::spawn(move || {
        let received = is_done.recv_timeout(TIMEOUT + Duration::from_secs(5));
        if received == Err(crossbeam_channel::RecvTimeoutError::Timeout) {
            support::abort(&root);
        }
    });
    let result = try_sh(script, TIMEOUT);
    drop(done);
    guard.join().unwrap();
    result
}

/// F3, E4: a close by `execve` applies a deferred truncation like any other close, and does not
/// hang.
#[test]
fn a_truncated_file_is_closed_by_exec() {
    if !can_mount() || !has_programs(&["perl", "python3"]) {
        return;
    }
    let mounted = Mounted::start(1);
    for script in [
        // A shell keeps a close-on-exec copy of what it redirects.
        "{ { /bin/true; } > /dev/null; } > $f",
        "dash -c '{ { /bin/true; } > /dev/null; } > $f'",
        "perl -e 'open F, \">\", $ENV{f}; system \"/bin/true\"'",
        "perl -e 'open F, \">\", $ENV{f}; exec \"/bin/true\"'",
        "python3 -c 'import os; f = open(os.environ[\"f\"], \"w\"); os.system(\"true\")'",
        "python3 -c 'import os; f = open(os.environ[\"f\"], \"w\"); os.execv(\"/bin/true\", [\"true\"])'",
    ] {
        assert_completes(&mounted, script, "");
    }
    let copy = "import os,subprocess; \
        subprocess.run([\"/bin/echo\", \"new\"], stdout=open(os.environ[\"f\"], \"w\"))";
    assert_completes(&mounted, &format!("python3 -c '{copy}'"), "new");
}

/// T8, E4: `execve` does not hang when it closes a ticket.
#[test]
fn a_ticket_is_closed_by_exec() {
    if !can_mount() || !has_programs(&["perl"]) {
        return;
    }
    let mounted = Mounted::start(1);
    std::fs::create_dir(mounted.root(0).join("lock/exec")).unwrap();
    let ticket = "open F, \">\", \"$ENV{m}/lock/exec/t\" or die; ";
    for start in ["exec", "system"] {
        let script = format!("perl -e '{ticket} {start} \"/bin/true\"'; rm -f $m/lock/exec/t");
        assert_completes(&mounted, &script, "old");
    }
}

/// F3, E4: the cost of a close does not grow with the number of other descriptors that the process
/// has. It is counted in the daemon's reads, two for each descriptor that it inspects.
#[test]
fn the_cost_of_a_close_does_not_depend_on_the_number_of_open_descriptors() {
    if !can_mount() || !has_programs(&["python3"]) {
        return;
    }
    let mounted = Mounted::start(1);
    let script = "import os,sys,resource
n=os.environ['f']; resource.setrlimit(resource.RLIMIT_NOFILE,(20000,20000))
def reads(): return int(open(os.environ['io']).read().split('syscr:')[1].split()[0])
def closing():
    t=[]
    for i in range(15):
        f=os.open(n,os.O_WRONLY|os.O_CREAT,0o644); os.write(f,b'x'); os.close(f)
        f=os.open(n,os.O_WRONLY|os.O_TRUNC); s=reads(); os.close(f); t.append(reads()-s)
    return min(t)
few=closing(); z=os.open('/dev/null',os.O_RDONLY)
for i in range(19000): os.dup(z)
many=closing(); print(few, many); sys.exit(not few+100<many<few+1900)";
    let f = mounted.root(0).join("many");
    let io = format!("/proc/{}/io", std::process::id());
    let result = try_sh_or_unmount(
        &mounted,
        &format!("export f={} io={io}; python3 - <<'P'\n{script}\nP", f.display()),
    );
    assert_eq!(result.code, Some(0), "{result:#?}");
}
