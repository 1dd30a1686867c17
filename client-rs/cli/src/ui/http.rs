//! The page's HTTP server.
//!
//! Invariant: only a request with the secret and a loopback `Host` gets a file or any data. The
//! secret keeps other users of the machine out, and the check of `Host` defeats DNS rebinding.

use std::convert::Infallible;
use std::hint::black_box;
use std::rc::Rc;
use std::time::Duration;

use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue, LOCATION};
use hyper::http::uri::Authority;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::api::Api;

/// Further connections wait until one of these ends.
const CONNECTIONS_MAX: usize = 64;
/// Maximum size of a request's headers, and of its body.
const REQUEST_BYTES_MAX: usize = 64 << 10;
/// Time for the headers of the next request.
const IDLE: Duration = Duration::from_secs(10);
/// Pause after a failed accept, for example when file descriptors have run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

const TEXT: &str = "text/plain; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The name, media type and content of each file.
const FILES: [(&str, &str, &str); 7] = [
    ("", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("style.css", "text/css; charset=utf-8", include_str!("page/style.css")),
    ("main.js", SCRIPT, include_str!("page/main.js")),
    ("api.js", SCRIPT, include_str!("page/api.js")),
    ("dom.js", SCRIPT, include_str!("page/dom.js")),
    ("timeline.js", SCRIPT, include_str!("page/timeline.js")),
    ("views.js", SCRIPT, include_str!("page/views.js")),
];

const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    ),
    ("cache-control", "no-store"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
];

struct Site {
    secret: String,
    api: Api,
}

/// Serves until the future is dropped.
pub(super) async fn serve(listener: TcpListener, secret: String, api: Api) {
    let site = Rc::new(Site { secret, api });
    let mut connections = JoinSet::new();
    loop {
        if connections.len() >= CONNECTIONS_MAX {
            connections.join_next().await;
        }
        if let Ok((stream, _)) = listener.accept().await {
            connections.spawn_local(connection(Rc::clone(&site), stream));
        } else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
        }
    }
}

async fn connection(site: Rc<Site>, stream: TcpStream) {
    let service = service_fn(move |request| {
        let site = Rc::clone(&site);
        async move { Ok::<_, Infallible>(site.respond(request).await) }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(IDLE).max_buf_size(REQUEST_BYTES_MAX);
    // Browsers drop their connections at any time.
    let _ = builder.serve_connection(TokioIo::new(stream), service).await;
}

impl Site {
    async fn respond(&self, request: Request<Incoming>) -> Response<String> {
        let (head, body) = request.into_parts();
        let path = head.uri.path().strip_prefix('/').unwrap_or_default();
        let (secret, name) = path.split_once('/').unwrap_or((path, ""));
        if !self.is_secret(secret) || !head.headers.get(HOST).is_some_and(is_loopback) {
            let text = "Open the complete URL that `leasehold ui` has printed.\n";
            return response(StatusCode::FORBIDDEN, TEXT, text);
        }
        if path == secret {
            // The page names its files relative to the last slash.
            let mut moved = response(StatusCode::TEMPORARY_REDIRECT, TEXT, "");
            let location = format!("/{secret}/").try_into().expect("the secret is ASCII");
            moved.headers_mut().insert(LOCATION, location);
            return moved;
        }
        match (head.method.as_str(), FILES.into_iter().find(|file| file.0 == name)) {
            ("GET" | "HEAD", Some((_, media, content))) => response(StatusCode::OK, media, content),
            ("POST", _) if name == "api" => self.query(body).await,
            _ => response(StatusCode::NOT_FOUND, TEXT, "There is no such page.\n"),
        }
    }

    async fn query(&self, body: Incoming) -> Response<String> {
        let Ok(body) = Limited::new(body, REQUEST_BYTES_MAX).collect().await else {
            return response(StatusCode::PAYLOAD_TOO_LARGE, TEXT, "the query is too long");
        };
        let query = match serde_json::from_slice(&body.to_bytes()) {
            Ok(query) => query,
            Err(error) => return response(StatusCode::BAD_REQUEST, TEXT, error.to_string()),
        };
        match self.api.answer(query).await {
            Ok(answer) => response(StatusCode::OK, "application/json", answer.to_string()),
            Err(error) => response(StatusCode::BAD_GATEWAY, TEXT, error.to_string()),
        }
    }

    /// Takes the same time wherever the first difference is.
    fn is_secret(&self, given: &str) -> bool {
        let pairs = given.bytes().zip(self.secret.bytes());
        let difference = pairs.fold(0, |all, (left, right)| black_box(all | (left ^ right)));
        given.len() == self.secret.len() && difference == 0
    }
}

/// Accepts any port, because an SSH tunnel may change it.
fn is_loopback(host: &HeaderValue) -> bool {
    Authority::try_from(host.as_bytes())
        .is_ok_and(|authority| matches!(authority.host(), "127.0.0.1" | "localhost" | "[::1]"))
}

fn response(status: StatusCode, media: &'static str, body: impl Into<String>) -> Response<String> {
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media));
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}
