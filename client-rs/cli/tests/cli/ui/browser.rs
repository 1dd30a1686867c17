//! Headless Chromium, driven through `chromedriver`.

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use leasehold_harness::bare::until_within;
use leasehold_harness::process::Process;
use leasehold_harness::{ports, skip};
use serde_json::{Value, json};
use tempfile::TempDir;

const PATIENCE: Duration = Duration::from_mins(1);

/// Sends a request that begins like `GET /path`. Returns the status code and the body.
pub(super) fn http(addr: &str, host: &str, start: &str, body: &str) -> io::Result<(u16, String)> {
    let mut stream = TcpStream::connect(addr)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    let head = format!("{start} HTTP/1.1\r\nHost: {host}\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while reader.read_line(&mut head)? > 2 {}
    head.make_ascii_lowercase();
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    let length = head.lines().find_map(|line| line.strip_prefix("content-length:"));
    let length = length.and_then(|length| length.trim().parse().ok()).unwrap_or(0);
    Ok((code.unwrap_or(0), io::read_to_string(reader.take(length))?))
}

pub(super) struct Browser {
    addr: String,
    session: String,
    /// Chromium is in the driver's process group, and ends with it.
    _driver: Process,
    _home: TempDir,
}

impl Browser {
    /// Returns `None` if Chromium is not installed.
    pub(super) fn start() -> Option<Self> {
        if !skip::installed(&["chromium", "chromedriver"]) {
            return None;
        }
        let home = tempfile::tempdir().expect("a directory");
        let addr = ports::free(&mut Vec::new()).expect("a port");
        let mut command = Command::new("chromedriver");
        command.arg(format!("--port={}", addr.port())).stdout(Stdio::null());
        command.env("HOME", home.path()).env("TMPDIR", home.path());
        let driver = Process::spawn(command).expect("it starts");
        let addr = format!("127.0.0.1:{}", addr.port());
        until_within(PATIENCE, "the driver listens", || TcpStream::connect(&addr).is_ok());
        let mut args = vec![
            "--headless",
            "--remote-debugging-pipe",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-quic",
            "--disable-background-networking",
            "--disable-component-update",
            "--no-proxy-server",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
        ];
        args.extend(rustix::process::geteuid().is_root().then_some("--no-sandbox"));
        let mut browser = Self { addr, session: String::new(), _driver: driver, _home: home };
        let options = json!({ "alwaysMatch": { "goog:chromeOptions": { "args": args } } });
        let session = browser.call("", &json!({ "capabilities": options }));
        browser.session = format!("/{}", session["sessionId"].as_str().expect("an id"));
        Some(browser)
    }

    fn call(&self, path: &str, body: &Value) -> Value {
        let start = format!("POST /session{}{path}", self.session);
        let (code, text) =
            http(&self.addr, &self.addr, &start, &body.to_string()).expect("an answer");
        assert_eq!(code, 200, "{body}: {text}");
        serde_json::from_str::<Value>(&text).expect("JSON")["value"].take()
    }

    pub(super) fn open(&self, url: &str) {
        self.call("/url", &json!({ "url": url }));
    }

    /// Runs a script in which `all` are the elements that match a selector.
    fn with(&self, selector: &str, text: &str, script: &str) -> Value {
        let script = format!(
            "const all = [...document.querySelectorAll(arguments[0])], text = arguments[1]; {script}"
        );
        self.call("/execute/sync", &json!({ "script": script, "args": [selector, text] }))
    }

    pub(super) fn count(&self, selector: &str) -> Value {
        self.with(selector, "", "return all.length")
    }

    /// Returns by how many pixels the content of these elements is too wide, at most.
    pub(super) fn horizontal_overflow(&self, selector: &str) -> Value {
        self.with(
            selector,
            "",
            "return Math.max(...all.map(it => it.scrollWidth - it.clientWidth))",
        )
    }

    /// Waits for an element with this text.
    pub(super) fn sees(&self, selector: &str, text: &str) {
        self.when_found(selector, text, "");
    }

    pub(super) fn click(&self, selector: &str, text: &str) {
        self.when_found(selector, text, "found?.click();");
    }

    fn when_found(&self, selector: &str, text: &str, action: &str) {
        let script = format!(
            "const found = all.find(it => it.textContent.includes(text)); {action} return !!found"
        );
        until_within(PATIENCE, &format!("{selector} shows {text:?}"), || {
            std::thread::sleep(Duration::from_millis(50));
            self.with(selector, text, &script) == true
        });
    }

    pub(super) fn search(&self, text: &str) {
        self.with("#search", text, "all[0].value = text; all[0].dispatchEvent(new Event('input'))");
    }
}
