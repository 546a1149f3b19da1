//! A replica still offers the services that hosts of a release call.

use crate::api::lists;
use crate::support::cluster::Cluster;
use crate::support::{can_mount, guest};
use keepfs::peers::identity::Token;
use keepfs::peers::redeem_mount;
use keepfs::peers::rpc::bulk;

#[test]
fn released_peer_services_are_offered() {
    if !can_mount() {
        return;
    }
    let cluster = Cluster::start(1);
    cluster.replicas[0].wait_for_log("replica a is up");
    let token: Token = guest::token(&cluster, 0).parse().unwrap();
    let certificate = redeem_mount(&token, "caller").unwrap();

    let refusal = |service: &str| {
        bulk::call(&token.addresses, &certificate, service).err().map(|error| error.to_string())
    };

    assert!(refusal("unknown").is_some());
    lists::assert_no_breaks(&Vec::from_iter(
        lists::read("services.txt").iter().filter_map(|it| refusal(it)),
    ));
}
