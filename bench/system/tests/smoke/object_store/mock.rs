//! A bucket in memory, with as much of S3 as a backup of one part needs. Unlike a store on a file
//! system, it can hold any name.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard};

const ETAG: &str = "<ETag>1</ETag>";

#[derive(Default)]
pub(super) struct State {
    pub(super) objects: BTreeMap<String, Vec<u8>>,
    /// The part of each unfinished upload, by the object's name.
    pub(super) uploads: BTreeMap<String, Vec<u8>>,
    /// For each of the next copies, whether it fails after the status 200.
    pub(super) copy_fails: VecDeque<bool>,
}

pub(super) struct Store {
    address: SocketAddr,
    state: Arc<Mutex<State>>,
}

struct Request {
    method: String,
    name: String,
    /// The headers and the parameters of the query.
    fields: BTreeMap<String, String>,
    body: Vec<u8>,
}

impl Store {
    pub(super) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("it listens");
        let store = Self { address, state: Arc::default() };
        let state = Arc::clone(&store.state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // A node may be killed in the middle of a request.
                let _ = serve(&stream, &state);
            }
        });
        store
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the store has not panicked")
    }

    /// Makes this the only store that the command knows.
    pub(super) fn configure(&self, command: &mut Command) {
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("AWS_")) {
            command.env_remove(name);
        }
        command.env("AWS_ENDPOINT_URL", format!("http://{}", self.address));
        command.env("AWS_ALLOW_HTTP", "true");
        command.env("AWS_ACCESS_KEY_ID", "user").env("AWS_SECRET_ACCESS_KEY", "secret");
    }
}

fn serve(mut stream: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let Some(request) = read(stream) else { return Ok(()) };
    let (status, body) = state.lock().expect("no test has panicked").answer(request);
    let head = format!(
        "HTTP/1.1 {status} -\r\nContent-Length: {}\r\nETag: 1\r\nConnection: close\r\n\r\n",
        body.len()
    );
    stream.write_all(&[head.as_bytes(), &body].concat())
}

fn read(stream: &TcpStream) -> Option<Request> {
    let mut reader = BufReader::new(stream);
    let mut lines = reader.by_ref().lines().map_while(Result::ok).take_while(|it| !it.is_empty());
    let first = lines.next()?.replace("%2F", "/");
    let (method, target) = first.strip_suffix(" HTTP/1.1")?.split_once(" /bucket")?;
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let field = |text: &str, separator| {
        let (name, value) = text.split_once(separator).unwrap_or((text, ""));
        (name.to_owned(), value.trim().to_owned())
    };
    let headers = lines.map(|line| field(&line, ':'));
    let fields: BTreeMap<_, _> = headers.chain(query.split('&').map(|it| field(it, '='))).collect();
    let mut body = vec![0; fields.get("content-length").map_or(Ok(0), |it| it.parse()).ok()?];
    reader.read_exact(&mut body).ok()?;
    Some(Request { method: method.into(), name: path.trim_start_matches('/').into(), fields, body })
}

impl State {
    fn answer(&mut self, Request { method, name, fields, body }: Request) -> (u16, Vec<u8>) {
        let has = |field: &str| fields.contains_key(field);
        let result = match method.as_str() {
            "GET" if has("list-type") => {
                self.list(&fields["prefix"], fields.get("continuation-token"))
            }
            "GET" | "HEAD" => {
                return self.objects.get(&name).map_or((404, Vec::new()), |it| (200, it.clone()));
            }
            "POST" if has("uploads") => {
                self.uploads.insert(name, Vec::new());
                "<UploadId>1</UploadId>".to_owned()
            }
            "PUT" if has("x-amz-copy-source") => {
                if self.copy_fails.pop_front() == Some(true) {
                    return (200, b"<Error><Code>InternalError</Code></Error>".to_vec());
                }
                let source = fields["x-amz-copy-source"].trim_start_matches("bucket/");
                self.uploads.insert(name, self.objects[source].clone());
                ETAG.to_owned()
            }
            "PUT" => {
                self.uploads.insert(name, body);
                String::new()
            }
            "POST" if has("if-none-match") && self.objects.contains_key(&name) => {
                return (412, Vec::new());
            }
            "POST" => {
                let part = self.uploads.remove(&name).expect("an upload");
                self.objects.insert(name, part);
                ETAG.to_owned()
            }
            "DELETE" => {
                if has("uploadId") { &mut self.uploads } else { &mut self.objects }.remove(&name);
                return (204, Vec::new());
            }
            _ => panic!("{method} {name} {fields:?}"),
        };
        (200, format!("<Result>{result}</Result>").into_bytes())
    }

    /// Returns a page with one entry, so that every listing has several. `token` counts the pages.
    fn list(&self, prefix: &str, token: Option<&String>) -> String {
        let entry = |rest: &str| match rest.split_once('/') {
            Some((folder, _)) => {
                format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>")
            }
            None => format!(
                "<Contents><Key>{prefix}{rest}</Key><Size>1</Size>\
                 <LastModified>2027-01-01T00:00:00Z</LastModified></Contents>"
            ),
        };
        let entries: BTreeSet<_> =
            self.objects.keys().filter_map(|name| name.strip_prefix(prefix)).map(entry).collect();
        let page = token.map_or(0, |token| token.parse().expect("a number"));
        entries.iter().nth(page).map_or_else(String::new, |entry| {
            format!("{entry}<NextContinuationToken>{}</NextContinuationToken>", page + 1)
        })
    }
}
