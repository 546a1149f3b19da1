//! TLS, cross-site requests, DNS rebinding, downloads, and clients that stall.

use crate::support::console::{Role, curl, start_cluster};
use crate::support::shell::sh;
use crate::support::{KEEPFS, can_make_namespaces, can_mount, has_programs};
use serde_json::Value;
use std::io::{Read, Write};
use std::net::TcpStream;

#[test]
fn other_sites_cannot_use_the_console() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    let api = cluster.console(0, Role::Admin);
    let with = |header: &str| api.request("status", &["-H", header]);
    for host in ["other.test", "localhost.other.test:80", "127.0.0.1.other.test"] {
        let header = format!("Host: {host}");
        with(&header).expect(403, "Host header");
        for path in ["/", "/metrics"] {
            curl(&format!("{}{path}", api.url), &["-H", &header]).expect(403, "Host header");
        }
    }
    for header in ["Origin: http://127.0.0.1:1", "Origin: null", "Sec-Fetch-Site: same-site"] {
        with(header).expect(403, "cross-site");
    }
    // An SSH tunnel changes the host and the port.
    for header in ["Host: localhost:9000", "Host: [::1]:9000", &format!("Origin: {}", api.url)] {
        with(header).ok();
    }
    let page = curl(&api.url, &[]);
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.contains("default-src 'none'") && policy.contains("frame-ancestors 'none'"));
    assert!(!policy.contains("unsafe") && page.header("set-cookie").is_none());
}

#[test]
fn a_ticket_gives_one_download_that_a_browser_does_not_render() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    cluster.sh("echo '<script>1</script>' | tee $a/one.html $a/two.html");
    let api = cluster.console(0, Role::Viewer);
    let ticket = |url: &str| {
        let ticket = api.get("ticket", &[("url", url)]).ok();
        format!("{}{}", api.url, ticket["url"].as_str().unwrap())
    };
    let url = ticket("/api/v1/tree/download?path=/one.html");
    let download = curl(&url, &[]);
    download.expect(200, "<script>");
    assert_eq!(download.header("content-type"), Some("application/octet-stream"));
    assert_eq!(download.header("x-content-type-options"), Some("nosniff"));
    assert!(download.header("content-disposition").unwrap().starts_with("attachment;"));
    assert!(download.header("content-security-policy").unwrap().ends_with("sandbox"));
    assert_eq!(curl(&url.replace("one.html", "two.html"), &[]).status, 401);
    assert_eq!(curl(&ticket("/api/v1/status?after=0"), &[]).status, 401);
}

#[test]
fn off_loopback_the_console_needs_tls() {
    if !can_mount() || !can_make_namespaces() || !has_programs(&["openssl"]) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let script = r#"
        ip link set lo up
        ip address add 192.0.2.1/32 dev lo
        openssl req -x509 -newkey ed25519 -nodes -subj /CN=test -keyout key.pem -out cert.pem \
            -addext subjectAltName=IP:192.0.2.1 2>/dev/null
        cat cert.pem key.pem > http.pem
        get() { curl -s --noproxy '*' --cacert cert.pem -o /dev/null -w '%{http_code} ' "$@"; }
        try() {
            KEEPFS_RUN=$PWD/run "$keepfs" up m --data d --http "$1:7480" >&2 &
            until get -f "$2/readyz" >/dev/null; do kill -0 $!; sleep 0.1; done
            link=$("$keepfs" console login --at d) || link="$2/none/#token=none"
            for url in "$2"/{healthz,metrics,,api/v1/status} "${link%#*}api/v1/status"; do
                get --oauth2-bearer "${link#*=}" "$url"
            done
            echo "${link%#*}"
            kill $!
            wait $!
        }
        try 0.0.0.0 http://192.0.2.1:7480
        try 192.0.2.1 http://192.0.2.1:7480
        KEEPFS_HTTP_CERTIFICATE=http.pem try 192.0.2.1 https://192.0.2.1:7480"#;
    let (dir, script) = (dir.path().display(), shell_words::quote(script));
    assert_eq!(
        sh(&format!("cd {dir}; keepfs={KEEPFS} unshare --net --mount bash -euc {script}")),
        "200 200 403 403 200 http://localhost:7480/\n\
         200 200 403 403 403 http://192.0.2.1:7480/none/\n\
         200 200 200 200 200 https://192.0.2.1:7480/"
    );
}

#[test]
fn stalled_clients_block_neither_writes_nor_health_checks() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    cluster.sh("head -c 1000000 /dev/urandom > $a/large");
    let api = cluster.console(0, Role::Viewer);
    let send = |requests: String| {
        let mut stream = TcpStream::connect(cluster.replicas[0].http.as_ref().unwrap()).unwrap();
        stream.write_all(requests.as_bytes()).unwrap();
        stream
    };
    let request = |target: &str, version: &str| {
        format!(
            "GET /api/v1/{target} HTTP/{version}\r\nAuthorization: Bearer {}\r\n\r\n",
            api.token
        )
    };
    let zxid = |status: Value| status["zxid"].as_str().unwrap().parse::<u64>().unwrap();
    let after = zxid(api.get("status", &[]).ok()) + 20;
    let poll = request(&format!("status?after={after}"), "1.0");
    let polls = [(); 60].map(|()| send(poll.clone()));
    let _half_sent = [(); 20].map(|()| send("GET / HT".into()));
    let download = request("tree/download?path=/large", "1.1");
    let _never_read = [(); 20].map(|()| send(download.repeat(20)));

    cluster.sh("for i in $(seq 21); do echo $i > $a/file; done");
    curl(&format!("{}/readyz", api.url), &[]).expect(200, "ok");
    for mut poll in polls {
        let mut response = String::new();
        poll.read_to_string(&mut response).unwrap();
        let body = response.split_once("\r\n\r\n").unwrap().1;
        assert!(zxid(body.parse().unwrap()) > after, "{response}");
    }
}
