//! Backups in an S3-compatible store: a real server of the protocol, which stores objects in a
//! directory, and a real cluster. A published backup is complete, undamaged and overwrites no other
//! object; nothing else is left in the store.

use std::future::Future;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};

use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use leasehold::{Client, Guard, Session};
use leasehold_harness::bare::until;
use leasehold_harness::cluster::{Cluster, PATIENCE, Spec};
use leasehold_harness::command::Run as _;
use s3s::access::S3Access;
use s3s::auth::SimpleAuth;
use s3s::dto::{CompleteMultipartUploadInput, UploadPartInput};
use s3s::service::{S3Service, S3ServiceBuilder};
use s3s::{S3Request, S3Result, s3_error};
use s3s_fs::FileSystem;
use serde_json::json;
use tokio::net::TcpListener;

use super::backup::{FAILED, USAGE, alone, ask, damage, expect, replacement, restoring, session};
use super::periodic::backups;

const BUCKET: &str = "bucket";
const NAME: &str = "of/name";
const OBJECT: &str = "s3://bucket/of/name";
const USER: &str = "user";
const SECRET: &str = "secret";
/// Number of holds: with values of 4 KiB each, a backup exceeds one part of 8 MiB.
const HOLDS: usize = 2_300;
/// Number of concurrent acquires.
const BATCH: usize = 100;

const NOTHING: [PathBuf; 0] = [];

/// How the store misbehaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Fault {
    None,
    /// It ignores the condition not to overwrite an object.
    IgnoresConditions,
    /// Another client publishes an object of the same name at the last moment.
    Overtaken,
    /// It refuses the second part.
    RefusesPart,
    /// It changes the data that it has accepted.
    AltersParts,
}

/// Injects the faults into the store.
struct Faulty {
    fault: Arc<Mutex<Fault>>,
    root: PathBuf,
    /// How often the fault was injected.
    played: Arc<Mutex<u32>>,
}

impl Faulty {
    fn complete(&self, input: &mut CompleteMultipartUploadInput) {
        let mut played = self.played.lock().expect("not poisoned");
        match *self.fault.lock().expect("not poisoned") {
            Fault::IgnoresConditions if input.if_none_match.take().is_some() => *played += 1,
            Fault::Overtaken if input.key == NAME => {
                *played += 1;
                std::fs::create_dir_all(self.root.join(BUCKET).join("of")).expect("a directory");
                std::fs::write(self.root.join(BUCKET).join(NAME), "another's").expect("written");
            }
            Fault::AltersParts => {
                *played += 1;
                for path in parts(&self.root) {
                    damage(&path);
                }
            }
            _ => {}
        }
    }

    fn part(&self, input: &UploadPartInput) -> S3Result<()> {
        let refuses = *self.fault.lock().expect("not poisoned") == Fault::RefusesPart;
        if refuses && input.part_number == 2 {
            *self.played.lock().expect("not poisoned") += 1;
            return Err(s3_error!(AccessDenied, "no second part"));
        }
        Ok(())
    }
}

type Answer<'a> = Pin<Box<dyn Future<Output = S3Result<()>> + Send + 'a>>;

// The signatures are those that the trait's macro would generate.
impl S3Access for Faulty {
    fn complete_multipart_upload<'a, 'b, 'c>(
        &'a self,
        request: &'b mut S3Request<CompleteMultipartUploadInput>,
    ) -> Answer<'c>
    where
        'a: 'c,
        'b: 'c,
        Self: 'c,
    {
        Box::pin(async {
            self.complete(&mut request.input);
            Ok(())
        })
    }

    fn upload_part<'a, 'b, 'c>(&'a self, request: &'b mut S3Request<UploadPartInput>) -> Answer<'c>
    where
        'a: 'c,
        'b: 'c,
        Self: 'c,
    {
        Box::pin(async { self.part(&request.input) })
    }
}

/// A running store with its data in a directory.
struct Store {
    root: tempfile::TempDir,
    endpoint: String,
    fault: Arc<Mutex<Fault>>,
    played: Arc<Mutex<u32>>,
}

impl Store {
    async fn start() -> Self {
        let root = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(root.path().join(BUCKET)).expect("a bucket");
        let fault = Arc::new(Mutex::new(Fault::None));
        let played = Arc::default();
        let access = Faulty {
            fault: Arc::clone(&fault),
            root: root.path().to_owned(),
            played: Arc::clone(&played),
        };
        let files = FileSystem::new(root.path()).expect("a store");
        let mut builder = S3ServiceBuilder::new(files);
        builder.set_auth(SimpleAuth::from_single(USER, SECRET));
        builder.set_access(access);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("its address"));
        tokio::spawn(serve(listener, builder.build()));
        Self { root, endpoint, fault, played }
    }

    /// Runs a subcommand of `leasehold backup` with this store in its environment.
    fn run(&self, cluster: &Cluster, args: &[&str]) -> Output {
        self.command(cluster, args).run()
    }

    fn command(&self, cluster: &Cluster, args: &[&str]) -> Command {
        self.leasehold(cluster, &[&["backup"], args].concat())
    }

    /// Returns a `leasehold` command with this store in its environment.
    fn leasehold(&self, cluster: &Cluster, args: &[&str]) -> Command {
        let mut command = cluster.command_line().expect("the command");
        self.configure(&mut command);
        command.args(args);
        command
    }

    /// Puts this store into the environment of a command.
    fn configure(&self, command: &mut Command) {
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("AWS_") {
                command.env_remove(name);
            }
        }
        command
            .env("AWS_ENDPOINT_URL", &self.endpoint)
            .env("AWS_ALLOW_HTTP", "true")
            .env("AWS_REGION", "us-east-1")
            .env("AWS_ACCESS_KEY_ID", USER)
            .env("AWS_SECRET_ACCESS_KEY", SECRET);
    }

    fn path(&self) -> PathBuf {
        self.root.path().join(BUCKET).join(NAME)
    }

    /// Returns the objects of the bucket.
    fn objects(&self) -> Vec<PathBuf> {
        let dir = self.root.path().join(BUCKET).join("of");
        let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
        entries.map(|entry| entry.expect("an entry").path()).collect()
    }

    /// Injects a fault while a backup is made. The backup must report it and leave no parts behind.
    fn refuses(&self, cluster: &Cluster, fault: Fault, words: &[&str]) {
        *self.fault.lock().expect("not poisoned") = fault;
        *self.played.lock().expect("not poisoned") = 0;
        expect(&self.run(cluster, &["create", OBJECT]), FAILED, words);
        *self.fault.lock().expect("not poisoned") = Fault::None;
        assert_ne!(*self.played.lock().expect("not poisoned"), 0, "{fault:?} did not happen");
        assert_eq!(parts(self.root.path()), NOTHING, "{fault:?} leaves parts");
    }
}

async fn serve(listener: TcpListener, service: S3Service) {
    loop {
        let (socket, _) = listener.accept().await.expect("a connection");
        let service = service.clone();
        tokio::spawn(async move {
            // A client that disconnects is no error of the store.
            let _ = Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(socket), service)
                .await;
        });
    }
}

/// Returns the parts of unfinished uploads, which the store keeps in its root.
fn parts(root: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(root).expect("the root").map(|entry| entry.expect("an entry"));
    entries
        .filter(|entry| entry.file_name().to_string_lossy().contains("upload_id"))
        .map(|entry| entry.path())
        .collect()
}

/// Creates holds with large values, so that a backup has more than one part.
async fn fill(cluster: &Cluster) -> (Session, Vec<Guard>) {
    let client = Client::with_config(cluster.client_config()).await.expect("connected");
    let session = session(&client);
    let mut held = Vec::new();
    for batch in 0..HOLDS / BATCH {
        let wants: Vec<_> = (0..BATCH)
            .map(|index| {
                let lock = session.lock(format!("big/{batch}/{index}")).value(vec![7; 4_096]);
                lock.wait(PATIENCE).begin()
            })
            .collect();
        for want in wants {
            held.push(want.await.expect("granted"));
        }
    }
    (session, held)
}

#[test]
fn a_backup_in_an_object_store_is_whole_and_takes_no_others_place() {
    alone(in_a_store());
}

async fn in_a_store() {
    let cluster = Cluster::start(Spec { shards: 2, ..Spec::default() }).expect("a cluster");
    let _held = fill(&cluster).await;
    let store = Store::start().await;

    // A backup that fails is not published, and an existing object is not overwritten.
    store.refuses(&cluster, Fault::RefusesPart, &["no second part"]);
    store.refuses(&cluster, Fault::AltersParts, &["is damaged"]);
    store.refuses(&cluster, Fault::IgnoresConditions, &["would overwrite"]);
    assert_eq!(store.objects(), NOTHING);
    store.refuses(&cluster, Fault::Overtaken, &["already exists"]);
    assert_eq!(store.objects(), [store.path()]);
    assert_eq!(std::fs::read(store.path()).expect("another's"), b"another's");
    expect(&store.run(&cluster, &["create", OBJECT]), USAGE, &["exists already"]);
    std::fs::remove_file(store.path()).expect("removed");

    let text = expect(&store.run(&cluster, &["create", OBJECT]), 0, &[OBJECT, "written"]);
    assert!(text.contains("shard 1"), "{text}");
    assert!(std::fs::metadata(store.path()).expect("the object").len() > 8 << 20, "one part only");
    assert_eq!(store.objects(), [store.path()], "a draft is left");
    assert_eq!(parts(store.root.path()), NOTHING, "parts are left");
    expect(&store.run(&cluster, &["verify", OBJECT]), 0, &["sound", "holds: "]);

    let (pipe, place) = (store.leasehold(&cluster, &["pipe"]), format!("{OBJECT}-by-pipe"));
    let requests = [(1, "backup_create"), (2, "backup_verify"), (3, "backup_create")];
    let answers =
        ask(pipe, &requests.map(|(id, op)| json!({ "id": id, "op": op, "place": place })));
    assert_eq!((&answers[0]["ok"], &answers[1]["ok"]), (&json!(true), &json!(true)), "{answers:?}");
    assert_eq!(answers[2]["error"], "usage", "{answers:?}");

    // A fetched file is identical to the object, and a cluster can be restored from it.
    let file = cluster.path().join("fetched");
    let name = file.to_str().expect("a path");
    expect(&store.run(&cluster, &["fetch", OBJECT, name]), 0, &["fetched"]);
    let same = std::fs::read(&file).expect("fetched") == std::fs::read(store.path()).expect("it");
    assert!(same, "a fetched backup differs");
    expect(&store.run(&cluster, &["fetch", OBJECT, name]), USAGE, &["exists already"]);
    let new = replacement(1);
    expect(&restoring(&new, 1, "restore", &["--from", name]), 0, &["become 1"]);

    damage(&store.path());
    std::fs::remove_file(&file).expect("removed");
    expect(&store.run(&cluster, &["verify", OBJECT]), FAILED, &[OBJECT, "is damaged"]);
    expect(&store.run(&cluster, &["fetch", OBJECT, name]), FAILED, &[OBJECT, "is damaged"]);
    assert!(!file.exists(), "a damaged backup became a file");
    refusals(&store, &cluster);
}

#[test]
fn periodic_backups_go_to_an_object_store() {
    alone(periodically());
}

async fn periodically() {
    const KEEP: usize = 2;
    let store = Store::start().await;
    let spec = Spec { nodes: 1, ..Spec::default() }
        .flag("backup-to", "s3://bucket/all/prod/")
        .flag("backup-every-s", 1)
        .flag("backup-keep", KEEP);
    let mut cluster = Cluster::prepare(spec).expect("directories");
    *store.fault.lock().expect("not poisoned") = Fault::IgnoresConditions;
    let mut command = cluster.command(1).expect("a command");
    store.configure(&mut command);
    cluster.spawn_as(1, command).expect("started");
    let errors = || cluster.metric(1, "leasehold_backup_errors_total", "").unwrap_or(0.0);
    until("a failure is counted", || errors() > 0.0);
    until("the log says why", || cluster.log(1).contains("would overwrite"));
    *store.fault.lock().expect("not poisoned") = Fault::None;

    let dir = store.root.path().join(BUCKET).join("all/prod");
    until("the first backup", || !backups(&dir).is_empty());
    let first = backups(&dir).remove(0);
    until("it is deleted", || !first.exists());
    assert!(backups(&dir).len() >= KEEP, "{:?}", backups(&dir));
    let name = backups(&dir).pop().expect("the newest");
    let name = name.file_name().expect("a name").to_str().expect("a text");
    let object = format!("s3://bucket/all/prod/{name}");
    expect(&store.run(&cluster, &["verify", &object]), 0, &["sound"]);
}

/// Checks that the command reports the reason where the store cannot serve the request.
fn refusals(store: &Store, cluster: &Cluster) {
    for (object, code, word) in [
        ("s3://bucket/none", FAILED, "not found"),
        ("s3://nowhere/name", FAILED, "s3://nowhere/name"),
        ("s3://bucket", USAGE, "s3://BUCKET/NAME"),
        ("s3://bucket/a//b", USAGE, "s3://bucket/a//b"),
    ] {
        expect(&store.run(cluster, &["verify", object]), code, &[word]);
    }
    let changed = |name: &str, value: &str| {
        let mut command = store.command(cluster, &["verify", OBJECT]);
        command.env(name, value);
        expect(&command.run(), FAILED, &[OBJECT])
    };
    changed("AWS_SECRET_ACCESS_KEY", "another");
    changed("AWS_ENDPOINT_URL", "http://127.0.0.1:1");
    // This fails because the store does not speak TLS, not because the client does not support it.
    let text = changed("AWS_ENDPOINT_URL", &store.endpoint.replace("http:", "https:"));
    assert!(!text.contains("panicked"), "{text}");
}
