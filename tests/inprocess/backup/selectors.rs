//! Snapshot selectors: names, times and id prefixes.

use super::harness::cluster::BackupCluster;
use keepfs::backup::catalog::Catalog;
use keepfs::backup::restore::Target;

#[test]
fn a_selector_matches_whole_fields_in_every_printed_form() {
    let name = "2026-12-26T07:30:05Z-1a2b3c4d".replace(':', "-");
    let selects = |selector: &str| {
        let target: Target = format!("db@{selector}:/a:b").parse().unwrap();
        assert_eq!(target.path, Some("/a:b".into()), "{selector}");
        target.names(&name)
    };
    for selector in [
        &name,
        "latest",
        "2026",
        "2026-12-",
        "2026-12-26",
        "2026-12-26T7",
        "2026-12-26 07:30",
        "2026-12-26T07-30",
        "2026-12-26T07:30:05Z",
        "2026-12-26T07:30:05.25Z",
        "2026-12-26T08:30:05+01:00",
        "2026-12-25T23:30:05-08:00",
        "2026-12-26T07-30-05Z-1a",
        "2026-12-26T07-30-05Z-full-1a2b3c4d/",
        "2026-12-26T07-30-05Z-increment-1a2b3c4d",
        "1A2B3C4D",
    ] {
        assert!(selects(selector), "{selector}");
    }
    for other in ["2026-12-2", "2026-1", "2026-12-26T0", "2026-12-26T07:3", "26.12.2026", "4d"] {
        assert!(!selects(other), "{other}");
    }
    assert!(Target::whole("db", "2027-1-2").names("2027-01-02T00-00-00Z-1a2b3c4d"));
}

#[test]
fn a_snapshot_is_selected_by_its_id_times_or_directory_name() {
    let world = BackupCluster::new();
    world.write(0, b"one").unwrap();
    let mut manifest = world.manifests().remove(0);
    manifest.started = "2001-02-03T04:05:06Z".into();
    world.catalog.amend("web1", &manifest.name(), &|it| *it = manifest.clone()).unwrap();
    let choose = |selector: &str| {
        let chosen = Target::whole("web1", selector).choose(&*world.catalog);
        chosen.map(|(name, _)| name).map_err(|error| error.to_string())
    };
    let id = manifest.snapshot.to_string();
    for selector in [&id, &manifest.started, &manifest.finished, &manifest.directory_name()] {
        assert_eq!(choose(selector), Ok(manifest.name()), "{selector}");
    }
    assert!(choose(&format!("{}{}", &id[..8], "0".repeat(56))).is_err());
    for nonsense in ["24.12.1999", "2026-02-30", &"1".repeat(10_000)] {
        let message = choose(nonsense).unwrap_err();
        assert!(message.contains("such as 2026-12-24") && message.len() < 400, "{message}");
    }
}

#[test]
fn a_time_falls_back_to_the_newest_snapshot_before_it() {
    let world = BackupCluster::new();
    world.write(0, b"one").unwrap();
    let template = world.manifests().remove(0);
    world.tree.drop_manifest(0);
    let snapshot = |finished: &str| {
        let mut manifest = template.clone();
        manifest.finished = finished.into();
        world.tree.record(&manifest);
        manifest.name()
    };
    let snapshots = ["2001-02-03T04:05:06Z", "2001-02-05T04:05:06Z"].map(snapshot);

    let choose = |selector: &str| {
        let chosen = Target::whole("web1", selector).choose(&*world.catalog);
        chosen.map(|(name, _)| name).map_err(|error| error.to_string())
    };
    for (selector, expected) in [
        ("2001-02-03T04:05:06Z", 0),
        ("2001-02-04", 0),
        ("Mon Feb  5 04:05:05 UTC 2001", 0),
        ("2001-02-05", 1),
        ("2002", 1),
        ("yesterday", 1),
    ] {
        assert_eq!(choose(selector), Ok(snapshots[expected].clone()), "{selector}");
    }

    let too_early = choose("2001-02-03T04:05:05Z").unwrap_err();
    assert!(too_early.contains(&format!("its oldest is {}", snapshots[0])), "{too_early}");
    assert!(choose("2999-01-01").unwrap_err().contains("in the future"));
}
