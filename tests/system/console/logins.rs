//! Login tokens: their reach, expiry and revocation.

use crate::support::cluster::quoted;
use crate::support::console::{Api, Role, WAIT_TIMEOUT, curl, start_cluster};
use crate::support::guest::ObserverProcess;
use crate::support::{KEEPFS, can_mount, eventually, free_address, is_root};
use serde_json::json;

/// Returns the name of each route with this method. A unit test keeps the reference complete.
fn routes(method: &str) -> Vec<String> {
    let page = include_str!("../../../docs/reference/api/routes.md");
    let row = format!("### `{method} /api/v1/");
    let names = page.lines().filter_map(|line| line.strip_prefix(&row)?.split('`').next());
    let names: Vec<String> = names.map(str::to_owned).collect();
    assert!(!names.is_empty());
    names
}

#[test]
fn every_route_needs_a_login_and_every_change_an_administrator() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(1);
    let [viewer, admin] = [Role::Viewer, Role::Admin].map(|role| cluster.console(0, role));
    let anonymous = |route: &str, options| curl(&format!("{}/api/v1/{route}", admin.url), options);
    for route in routes("GET") {
        anonymous(&route, &[]).expect(401, "keepfs console login");
    }
    for route in routes("POST") {
        anonymous(&route, &["--json", "{}"]).expect(401, "a login is required");
        viewer.post(&route, json!({})).expect(403, "admin role");
        admin.get(&route, &[]).expect(405, "only POST");
        admin.request(&route, &["--json", "{"]).expect(400, "invalid JSON body");
    }
    admin.get("nothing", &[]).expect(404, "no such API route");
    admin.get("status", &[("after", "soon")]).expect(400, "after: invalid digit");
    admin.get("status", &[("wait_seconds", "61")]).expect(400, "at most 60");
    admin.post("locks/break", json!("x".repeat(8 << 20))).expect(413, "larger than");

    // M11: the answer does not wait for the body.
    let announced = ["--json", "{}", "--header", "Content-Length: 9000000", "--max-time", "8"];
    admin.request("locks/break", &announced).expect(413, "larger than");
}

#[test]
fn a_login_is_valid_on_all_replicas_until_it_expires_or_is_revoked() {
    if !can_mount() {
        return;
    }
    let cluster = start_cluster(2);
    let login = |options: &str| {
        let token = cluster.sh(&format!("{KEEPFS} console login --at $a --token {options}"));
        Api { url: cluster.http(1), token }
    };
    let await_rejection = |api: &Api, cause: &str| {
        eventually(cause, WAIT_TIMEOUT, || api.get("status", &[]).status != 200);
        api.get("status", &[]).expect(401, cause);
    };
    let (kept, by_id, by_link) = (login("--user ops"), login(""), login(""));
    let id = by_id.get("status", &[]).ok()["login"]["id"].to_string();
    let link = format!("'{}/#token={}'", by_link.url, by_link.token);
    for login in [&id, &id, &link] {
        cluster.sh(&format!("{KEEPFS} console revoke --at $a {login}"));
    }
    await_rejection(&by_id, "revoked");
    await_rejection(&by_link, "revoked");
    await_rejection(&login("--ttl 1s"), "expired");
    let claims = &kept.get("status", &[]).ok()["login"];
    assert_eq!([&claims["user"], &claims["role"]], ["ops", "viewer"]);
}

#[test]
fn an_observers_login_has_only_the_rights_of_its_root() {
    if !can_mount() || !is_root() {
        return;
    }
    let cluster = start_cluster(1);
    let observer = ObserverProcess::start(&cluster, "o", &["--http", &free_address()]);
    let api = Api::login(&observer.mount, Role::Admin);
    let role = || api.get("status", &[]).ok()["login"]["role"].clone();
    assert_eq!(role(), "admin");
    let on_replica = Api { url: cluster.http(0), ..api.clone() };
    on_replica.get("status", &[]).expect(401, "not issued for this host");
    cluster.sh("setfattr -n user.keepfs.root_squash -v 1 $a");
    eventually("the administrator is squashed", WAIT_TIMEOUT, || role() == "viewer");

    let plain = ObserverProcess::start(&cluster, "p", &[]);
    let login = format!("{KEEPFS} console login --at {}", quoted(&plain.mount));
    let result = cluster.try_sh(&login, WAIT_TIMEOUT);
    assert!(result.code == Some(1) && result.err.contains("serves no console"), "{result:?}");
}
