//! Tests of the off-site copy, against the S3 server `moto` on loopback.

use crate::support::cluster::Cluster;
use crate::support::shell::{Background, background, try_sh};
use crate::support::{can_mount, eventually, free_port, has_programs};
use crate::system::backup::fixture::{BackupFixture, SOON};

const LOGIN: &str = "export AWS_ACCESS_KEY_ID=me AWS_SECRET_ACCESS_KEY=secret
    s3() { curl -sSf --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 -u me:secret \
        -H 'Content-Type: application/xml' \"$@\"; }";
const OBJECT_LOCK: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule>\
    <DefaultRetention><Mode>MODE</Mode><Days>1</Days></DefaultRetention></Rule>\
    </ObjectLockConfiguration>";

/// Starts a server and creates an empty bucket with object locking.
fn serve(port: u16, mode: &str) -> Background {
    let lock = OBJECT_LOCK.replace("MODE", mode);
    let server = background(&format!("exec moto_server -H 127.0.0.1 -p {port}"));
    let make = format!(
        "{LOGIN}; s3 -X PUT -H 'x-amz-bucket-object-lock-enabled: true' http://127.0.0.1:{port}/far
         s3 -X PUT -d '{lock}' 'http://127.0.0.1:{port}/far?object-lock='"
    );
    eventually("the bucket is created", SOON, || try_sh(&make, SOON).code == Some(0));
    server
}

/// B32: the bucket holds a valid restic repository, repairs the replicas, and is repaired by them.
#[test]
fn a_bucket_stores_a_copy_serves_repairs_and_is_repaired() {
    if !can_mount() || !has_programs(&["moto_server", "restic", "curl"]) {
        return;
    }
    let port = free_port();
    let (server, url) = (serve(port, "COMPLIANCE"), format!("http://127.0.0.1:{port}/far"));
    let bucket_settings = [
        ("KEEPFS_BUCKET", &*format!("{url}/keep").leak()),
        ("KEEPFS_GRACE", "3s"),
        ("AWS_ACCESS_KEY_ID", "me"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    let runs = BackupFixture::on(Cluster::start_with(3, bucket_settings.to_vec().leak()));
    let with_bucket = |script: &str| {
        format!(
            "{LOGIN}; u={url}; r=$u/keep/repository/$(s3 $u/keep/node/web); d=$s/../data
             export RESTIC_PASSWORD=$($k backup key password web --at $a) RESTIC_REPOSITORY=s3:$r
             restic() {{ command restic --no-lock --no-cache \"$@\"; }}; {script}"
        )
    };
    let write = "head -c 3000000 /dev/urandom > $s/large; cp $s/large $a$n/backup";
    runs.sh(write);
    runs.until("grep 'far/keep=ok' $c$n/status");
    runs.sh(&with_bucket(
        "restic check --read-data; restic dump latest /backup | cmp - $s/large
         (cd $d/a/backup/node/web; ls -S data/*/* | sed -n 1p) > $s.pack
         s3 -I $r/$(cat $s.pack) | grep -i 'object-lock-mode: COMPLIANCE'",
    ));

    // Packs lost on all replicas are fetched from the bucket.
    runs.sh(&with_bucket("rm -r $d/*/backup/node/web/data; cmp $s/large $b$n/backup"));
    runs.until(&with_bucket("test -e $d/a/backup/node/web/$(cat $s.pack)"));
    // Objects lost or damaged in the bucket are uploaded again.
    runs.sh(&with_bucket("s3 -X DELETE $u/keep/node/web"));
    runs.until(&with_bucket("true"));
    runs.sh(&with_bucket(
        "s3 -X PUT -d '' -H 'Content-MD5: 1B2M2Y8AsgTpgAmY7PhCfg==' $r/$(cat $s.pack)",
    ));
    runs.until(&with_bucket("s3 $r/$(cat $s.pack) | cmp - $d/a/backup/node/web/$(cat $s.pack)"));

    // Pruning deletes from the bucket too, although the object lock keeps the old version.
    runs.sh(&format!("{write}; echo \"stream keep='last 1'\" > $a$n/strategy"));
    runs.until(&with_bucket("echo yes > $a$n/prune; sleep 2; test $(s3 -Io /dev/null -w '%{http_code}' $r/$(cat $s.pack)) = 404"));
    runs.sh(&with_bucket(
        "restic check --read-data; restic dump latest /backup | cmp - $s/large
         s3 $u?versions= | grep -c $(cat $s.pack)",
    ));

    // An unreachable bucket does not block writers, and is reported in the status.
    drop(server);
    runs.sh(write);
    runs.until("grep 'far/keep=failing' $c$n/status");
    runs.until("! $k backup matrix --at $b > $s.matrix && grep failing $s.matrix");
}

/// B32: locks that run out are renewed, and a bucket that is emptied or gone does not stay `ok`.
#[test]
fn a_bucket_is_looked_after_without_new_snapshots() {
    if !can_mount() || !has_programs(&["moto_server", "curl", "openssl"]) {
        return;
    }
    let port = free_port();
    let server = serve(port, "GOVERNANCE");
    let url = format!("http://127.0.0.1:{port}/far");
    let bucket_settings = [
        ("KEEPFS_BUCKET", &*format!("{url}/keep").leak()),
        ("AWS_ACCESS_KEY_ID", "me"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ];
    let settings = bucket_settings.to_vec().leak();
    let runs = BackupFixture::on(Cluster::start_with(1, settings));
    let with_bucket = |script: &str| {
        format!(
            r#"{LOGIN}; u={url}
            keys() {{ s3 "$u?list-type=2" | grep -oP '(?<=<Key>)[^<]+' | grep -v /writers/; }}
            until_of() {{ s3 -I $u/$1 | grep -ioP '(?<=retain-until-date: )\S+'; }}
            {script}"#
        )
    };
    runs.sh("seq 100000 > $a$n/backup");
    runs.until("grep 'far/keep=ok' $a$n/status");

    // Shortened locks stand for the passing of time.
    runs.sh(&with_bucket(
        r#"keys > $s.keys; soon=$(date -ud '1 hour' +%FT%T.000Z)
        xml="<Retention><Mode>GOVERNANCE</Mode><RetainUntilDate>$soon</RetainUntilDate></Retention>"
        md5=$(printf %s "$xml" | openssl md5 -binary | base64)
        for key in $(cat $s.keys); do
            s3 -X PUT -H 'x-amz-bypass-governance-retention: true' -H "Content-MD5: $md5" \
                -d "$xml" "$u/$key?retention="
            test $(date -d $(until_of $key) +%s) -lt $(date -d '2 hours' +%s)
        done
        seq 100000 > $a$n/backup"#,
    ));
    runs.until(&with_bucket(
        "for key in $(keys | grep -Ff $s.keys); do
            test $(date -d $(until_of $key) +%s) -gt $(date -d '23 hours' +%s)
         done",
    ));

    runs.sh(&with_bucket(
        "keys | grep -v manifests > $s.keys; for key in $(keys); do s3 -X DELETE $u/$key; done",
    ));
    runs.until(&with_bucket("keys | grep -v manifests | cmp - $s.keys"));
    runs.until("grep 'far/keep=ok' $a$n/status");
    runs.sh(&format!("grep 'disappeared from' {}", runs.cluster.replicas[0].log().display()));

    // Packs are a small part of the objects.
    runs.sh(&with_bucket("for key in $(keys | grep /data/); do s3 -X DELETE $u/$key; done"));
    runs.until(&with_bucket("keys | grep -v manifests | cmp - $s.keys"));

    drop(server);
    runs.until("grep 'far/keep=failing' $a$n/status");
}
