use leasehold_protocol::birth::{BirthMember, BirthRecord};
use leasehold_protocol::ids::ClusterId;

use super::files::BOOT;
use super::*;
use crate::config::Settings;
use crate::exit::Exit;

fn config(dir: &Path, change: (&str, &str)) -> Config {
    let mut settings = Settings::new();
    let dir = dir.to_str().unwrap();
    let own = [("node-id", "1"), ("data-dir", dir), ("cores", "2"), ("cluster", "red")];
    own.into_iter().chain([change]).for_each(|(key, value)| settings.add_flag(key, value));
    Config::resolve(&settings).unwrap()
}

fn open(dir: &Path) -> Result<DataDir, DataDirError> {
    DataDir::open(&config(dir, ("cluster", "red")))
}

fn promise(disk: DiskId) -> Promise {
    let address = || "a:1".to_owned();
    let member =
        BirthMember { node: NodeId(1), disk, peer_addr: address(), client_addr: address() };
    let record = BirthRecord {
        cluster: ClusterId([7; 16]),
        name: "red".to_owned(),
        members: vec![member],
        shards: 1,
        key_hash: 1,
        token_base: 9,
        restored: None,
    };
    Promise { record, founded: true, joined: false }
}

#[test]
fn a_second_opening_is_refused_with_the_pid_and_the_first_goes_on() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("made/on/the/way");
    let first = open(&dir).unwrap();
    let error = open(&dir).unwrap_err();
    assert_eq!(error.exit(), Exit::DataDirInUse);
    let text = error.to_string();
    assert!(text.contains(&format!("process {}", std::process::id())), "{text}");
    assert!(text.contains("made/on/the/way"), "{text}");
    fs::remove_file(dir.join(PID)).unwrap();
    assert!(open(&dir).unwrap_err().to_string().contains("another process"));
    drop(first);
    open(&dir).unwrap();
}

#[test]
fn files_left_behind_block_no_start_and_each_start_is_told_apart() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join(PID), "1\n").unwrap();
    fs::write(root.path().join("owner.new"), "half").unwrap();
    fs::create_dir(root.path().join("lost+found")).unwrap();
    let (disk, nonce) = {
        let dir = open(root.path()).unwrap();
        assert_eq!(dir.boot(), 1);
        (dir.owner().disk, dir.nonce())
    };
    for boot in 2..5 {
        let dir = open(root.path()).unwrap();
        assert_eq!((dir.boot(), dir.owner().disk), (boot, disk));
        assert_ne!(dir.nonce(), nonce);
    }
}

#[test]
fn what_an_ended_node_left_unfinished_takes_no_space_from_the_next_start() {
    let root = tempfile::tempdir().unwrap();
    let core = open(root.path()).unwrap().core_dir(1).unwrap().path();
    let (draft, whole) = (core.join("snapshot.0.tmp"), core.join("snapshot"));
    fs::write(&draft, "half").unwrap();
    fs::write(&whole, "whole").unwrap();
    open(root.path()).unwrap();
    assert!(!draft.exists() && whole.exists());
}

#[test]
fn a_foreign_directory_is_refused_with_both_values() {
    let root = tempfile::tempdir().unwrap();
    drop(open(root.path()).unwrap());
    for (key, value, text) in [
        ("cluster", "blue", "belongs to cluster red, but cluster blue is configured"),
        ("node-id", "3", "belongs to node-id 1, but node-id 3 is configured"),
        ("cores", "4", "a core count of 2, but a core count of 4 is configured"),
    ] {
        let error = DataDir::open(&config(root.path(), (key, value))).unwrap_err();
        assert_eq!(error.exit(), Exit::DataDirForeign);
        assert!(error.to_string().contains(text), "{error}");
    }
    assert_eq!(open(root.path()).unwrap().boot(), 2, "a refusal raises nothing");
}

#[test]
fn a_promise_is_kept() {
    let root = tempfile::tempdir().unwrap();
    let kept = {
        let dir = open(root.path()).unwrap();
        assert!(dir.promise().is_none());
        let promise = promise(dir.owner().disk);
        dir.save(&promise).unwrap();
        promise
    };
    assert_eq!(open(root.path()).unwrap().promise(), Some(&kept));
}

#[test]
fn a_used_directory_without_its_files_is_not_a_fresh_one() {
    for missing in [OWNER, BOOT] {
        let root = tempfile::tempdir().unwrap();
        {
            let dir = open(root.path()).unwrap();
            let promise = promise(dir.owner().disk);
            dir.save(&promise).unwrap();
        }
        fs::remove_file(root.path().join(missing)).unwrap();
        let error = open(root.path()).unwrap_err();
        assert_eq!(error.exit(), Exit::DataDirUnusable);
        assert!(error.to_string().contains("missing"), "{error}");
    }
}

#[test]
fn a_start_that_ended_between_two_files_is_resumed() {
    let root = tempfile::tempdir().unwrap();
    let disk = open(root.path()).unwrap().owner().disk;
    fs::remove_file(root.path().join(BOOT)).unwrap();
    let dir = open(root.path()).unwrap();
    assert_eq!((dir.boot(), dir.owner().disk), (1, disk));
}

#[test]
fn damage_is_named_and_never_repaired() {
    for name in [OWNER, BOOT, BIRTH] {
        let root = tempfile::tempdir().unwrap();
        {
            let dir = open(root.path()).unwrap();
            let promise = promise(dir.owner().disk);
            dir.save(&promise).unwrap();
        }
        let path = root.path().join(name);
        let mut bytes = fs::read(&path).unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        fs::write(&path, &bytes).unwrap();
        let text = open(root.path()).unwrap_err().to_string();
        assert!(text.contains(path.to_str().unwrap()) && text.contains("checksum"), "{text}");
        assert_eq!(fs::read(&path).unwrap(), bytes);
    }
}

const NO_LIMITS: RestoredLimits = RestoredLimits { from: ClusterId::UNKNOWN, limits: Vec::new() };

fn plan() -> RestorePlan {
    let restored = leasehold_protocol::birth::Restored {
        from: ClusterId([1; 16]),
        lease_base: 2,
        revision_base: 3,
        quarantine_ms: 4,
    };
    RestorePlan { token_floor: 6, restored }
}

#[test]
fn a_restore_is_kept_in_a_fresh_directory_and_refused_in_any_other() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("lost+found")).unwrap();
    let config = config(root.path(), ("cluster", "red"));
    assert_eq!(
        DataDir::create_restored(&config, &plan(), None, &NO_LIMITS).unwrap().restore(),
        Some(&plan())
    );
    assert_eq!(DataDir::open(&config).unwrap().restore(), Some(&plan()));
    let error = DataDir::create_restored(&config, &plan(), None, &NO_LIMITS).unwrap_err();
    assert_eq!(error.exit(), Exit::DataDirForeign);
    assert!(error.to_string().contains("is not empty"), "{error}");
    fs::remove_file(root.path().join(OWNER)).unwrap();
    assert_eq!(DataDir::open(&config).unwrap_err().exit(), Exit::DataDirUnusable);
}

#[test]
fn a_restore_that_ends_before_it_has_an_owner_is_no_fresh_directory() {
    let root = tempfile::tempdir().unwrap();
    // A directory of this name keeps the owner from being written.
    let blocked = root.path().join("owner.new");
    fs::create_dir(&blocked).unwrap();
    DataDir::create_restored(&config(root.path(), ("cluster", "red")), &plan(), None, &NO_LIMITS)
        .unwrap_err();
    fs::remove_dir(blocked).unwrap();
    assert_eq!(open(root.path()).unwrap_err().exit(), Exit::DataDirUnusable);
}

#[test]
fn remains_are_those_of_a_founded_node() {
    let root = tempfile::tempdir().unwrap();
    assert_eq!(Remains::open(root.path()).unwrap_err().exit(), Exit::DataDirUnusable);
    {
        let dir = open(root.path()).unwrap();
        let error = Remains::open(root.path()).unwrap_err();
        assert_eq!(error.exit(), Exit::DataDirInUse);
        let promise = promise(dir.owner().disk);
        dir.save(&promise).unwrap();
    }
    let remains = Remains::open(root.path()).unwrap();
    assert_eq!((remains.owner.cores, remains.promise.record.token_base), (2, 9));
    assert_eq!(open(root.path()).unwrap_err().exit(), Exit::DataDirInUse);
}

#[test]
fn cores_have_directories_of_their_own() {
    let root = tempfile::tempdir().unwrap();
    let dir = open(root.path()).unwrap();
    let core = dir.core_dir(1).unwrap();
    assert_eq!(core.path(), root.path().join("core-1"));
    assert!(core.path().is_dir() && !core.has_log());
}

#[test]
fn a_log_that_was_begun_must_be_there() {
    let root = tempfile::tempdir().unwrap();
    let dir = open(root.path()).unwrap();
    dir.save(&promise(dir.owner().disk)).unwrap();
    // No log was started yet, so nothing is lost.
    fs::remove_dir(dir.core_dir(1).unwrap().path()).unwrap();
    let core = dir.core_dir(1).unwrap();
    core.mark_log_begun().unwrap();
    assert!(dir.core_dir(1).unwrap().has_log());
    fs::remove_dir(core.path()).unwrap();
    let error = dir.core_dir(1).unwrap_err();
    assert_eq!(error.exit(), Exit::DataDirUnusable);
    assert!(error.to_string().contains("core-1 has no log"), "{error}");
    assert!(!core.path().exists(), "it was made anew");
    assert!(!dir.core_dir(0).unwrap().has_log());
    drop(dir);
    fs::remove_file(root.path().join(BIRTH)).unwrap();
    let error = open(root.path()).unwrap_err().to_string();
    assert!(error.contains("birth") && error.contains("missing"), "{error}");
}

/// Their plans began with the old cluster's clock.
#[test]
fn plans_of_earlier_builds_are_still_read() {
    let root = tempfile::tempdir().unwrap();
    let former = rkyv::to_bytes::<rkyv::rancor::Error>(&(5_u64, plan())).unwrap();
    let path = root.path().join(RESTORE);
    fs::write(path, file::encode(FileKind::Restore, &former)).unwrap();
    assert_eq!(file::load(root.path(), RESTORE, FileKind::Restore).unwrap(), Some(plan()));
}

/// The restore ended before the directory had an owner.
#[test]
fn an_interrupted_restore_is_no_fresh_directory_and_can_be_made_again() {
    let root = tempfile::tempdir().unwrap();
    let config = config(root.path(), ("cluster", "red"));
    drop(DataDir::create_restored(&config, &plan(), None, &NO_LIMITS).unwrap());
    for later in [OWNER, BOOT] {
        fs::remove_file(root.path().join(later)).unwrap();
    }
    fs::write(root.path().join("owner.new"), "half").unwrap();
    assert_eq!(open(root.path()).unwrap_err().exit(), Exit::DataDirUnusable);
    let again = RestorePlan { token_floor: 7, ..plan() };
    drop(DataDir::create_restored(&config, &again, None, &NO_LIMITS).unwrap());
    assert_eq!(open(root.path()).unwrap().restore(), Some(&again));
}

#[test]
fn the_largest_numbers_in_stored_files_do_not_overflow() {
    use leasehold_testkit::hostile::{CORPUS, corpus};

    let dir = tempfile::tempdir().unwrap();
    let open = || DataDir::open(&config(dir.path(), ("cluster", "golden")));
    drop(open().unwrap());
    let body = &corpus(CORPUS, "heritage")[0];
    file::replace(dir.path(), "heritage", &file::encode(FileKind::Heritage, body)).unwrap();
    // A peer's report can have any bound.
    let heritage = Heritage { token_bound: u64::MAX, ..open().unwrap().heritage().clone() };
    let (token_base, restored) = heritage.terms(None);
    assert_eq!((token_base, restored.quarantine_ms), (u64::MAX, (1 << 30) - 1));

    file::replace(dir.path(), BOOT, &file::encode(FileKind::Boot, &[0xff; 8])).unwrap();
    assert!(open().unwrap_err().to_string().contains("boot number cannot rise"));
}
