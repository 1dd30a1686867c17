//! The clients of an S3-compatible store, made from the settings in the environment (`AWS_…`).
//!
//! `object_store` panics at its first request if an address or a header is malformed, which would
//! end a node. So such settings are refused here. Nothing here sends a request.
//!
//! A request that fails, or gets no response for 10 s, is repeated up to 5 times within 30 s. Uploading a part,
//! joining the parts and copying may stay silent for longer, but no request takes more than 10 minutes.
//! `AWS_READ_TIMEOUT` replaces the limits on silence.

use std::ffi::OsString;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, S3CopyIfNotExists};
use object_store::{ClientConfigKey, RetryConfig};
use reqwest::Url;

/// Maximum number of retries of a request that failed or was not answered.
const RETRIES_MAX: usize = 5;
/// Time after the first attempt from which on a request is not retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout of one request; the store needs some time to copy a large backup.
const REQUEST_TIMEOUT: &str = "600s";
/// How long a store may be silent if it has nothing to receive or copy first.
const SILENCE_MAX: &str = "10s";

/// A bucket of a store.
pub(super) struct Store {
    /// For requests whose answer begins at once.
    pub(super) prompt: AmazonS3,
    /// For uploads and copies, during which a store is silent.
    pub(super) patient: AmazonS3,
}

/// Why a store cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unusable {
    /// Settings are missing or cannot be read. A node refuses to start with them.
    #[error(transparent)]
    Settings(object_store::Error),
    /// No request can be made. A node only warns, because its locks are more important.
    #[error("{0}")]
    Requests(String),
}

impl Store {
    pub(super) fn open(bucket: &str) -> Result<Self, Unusable> {
        // Fails if a provider is installed already, which serves as well.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let mut settings = settings(bucket);
        // This reads no certificates, so it fails only for the settings.
        let without_roots = Key::Client(ClientConfigKey::NoSystemCertificates);
        settings.clone().with_config(without_roots, "true").build().map_err(Unusable::Settings)?;

        check_texts(&settings, bucket).map_err(Unusable::Requests)?;
        let endpoint = endpoint(&settings).map_err(Unusable::Requests)?;
        let is_plain = endpoint.as_ref().is_some_and(|url| url.scheme() == "http");
        if let Some(url) = endpoint {
            settings = with_endpoint(settings, url, bucket).map_err(Unusable::Requests)?;
        }
        // Even a store without TLS may need the roots, for the service that issues credentials.
        let store = match Self::build(settings.clone()) {
            Err(_) if is_plain => Self::build(settings.with_config(without_roots, "true")),
            other => other,
        };
        store.map_err(|_| {
            let text = "no CA certificates were found to check the store's certificate: install \
                        the package ca-certificates, or set SSL_CERT_FILE";
            Unusable::Requests(text.to_owned())
        })
    }

    fn build(settings: AmazonS3Builder) -> object_store::Result<Self> {
        let key = Key::Client(ClientConfigKey::ReadTimeout);
        let silence = settings.get_config_value(&key).unwrap_or_else(|| SILENCE_MAX.to_owned());
        let prompt = settings.clone().with_config(key, silence).build()?;
        let patient = settings.with_credentials(prompt.credentials().clone()).build()?;
        Ok(Self { prompt, patient })
    }
}

fn settings(bucket: &str) -> AmazonS3Builder {
    let retry = RetryConfig {
        max_retries: RETRIES_MAX,
        retry_timeout: RETRY_TIMEOUT,
        ..RetryConfig::default()
    };
    let settings = from_variables(std::env::vars_os())
        .with_bucket_name(bucket)
        .with_retry(retry)
        .with_config(Key::Client(ClientConfigKey::Timeout), REQUEST_TIMEOUT)
        .with_disable_bulk_delete(true);
    match settings.get_config_value(&Key::CopyIfNotExists) {
        Some(_) => settings,
        None => settings.with_copy_if_not_exists(S3CopyIfNotExists::Multipart),
    }
}

/// Like `AmazonS3Builder::from_env`, but an empty variable counts as unset.
fn from_variables(variables: impl Iterator<Item = (OsString, OsString)>) -> AmazonS3Builder {
    let setting = |(name, value): (OsString, OsString)| {
        let name = name.to_str().filter(|name| name.starts_with("AWS_"))?.to_ascii_lowercase();
        Some((name.parse().ok()?, value.into_string().ok().filter(|value| !value.is_empty())?))
    };
    let settings = variables.filter_map(setting);
    settings.fold(AmazonS3Builder::new(), |all, (key, value)| all.with_config(key, value))
}

/// Checks the texts that become parts of addresses and headers. The error shows no credential.
fn check_texts(settings: &AmazonS3Builder, bucket: &str) -> Result<(), String> {
    let value = |key| settings.get_config_value(&key).unwrap_or_default();
    for (name, key) in [("AWS_ACCESS_KEY_ID", Key::AccessKeyId), ("AWS_SESSION_TOKEN", Key::Token)]
    {
        if value(key).contains(|it: char| it != ' ' && !it.is_ascii_graphic()) {
            return Err(format!("{name} contains a line break or another unusable character"));
        }
    }
    for (name, text) in [("the bucket", bucket), ("AWS_REGION", &value(Key::Region))] {
        // Ceph puts a colon between a tenant and its bucket.
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || ".-_:".contains(it);
        if let Some(wrong) = text.chars().find(|it| !is_allowed(*it)) {
            return Err(format!("{name} {text:?} cannot contain {wrong:?}"));
        }
    }
    Ok(())
}

/// Returns the store's address, unless it is Amazon's own.
fn endpoint(settings: &AmazonS3Builder) -> Result<Option<Url>, String> {
    let keys = [("AWS_ENDPOINT_URL_S3", Key::S3Endpoint), ("AWS_ENDPOINT_URL", Key::Endpoint)];
    let given = keys.iter().find_map(|(name, key)| Some((name, settings.get_config_value(key)?)));
    let Some((name, text)) = given else { return Ok(None) };
    match Url::parse(&text) {
        Ok(url)
            if url.scheme() == "http"
                && !is_on(settings, Key::Client(ClientConfigKey::AllowHttp)) =>
        {
            Err(format!("{name} is an address without TLS: AWS_ALLOW_HTTP=true allows that"))
        }
        Ok(url) if ["http", "https"].contains(&url.scheme()) => Ok(Some(url)),
        _ => Err(format!("{name}={text:?} is not of the form https://HOST or https://HOST:PORT")),
    }
}

/// Sets the store's address. For the virtual-hosted style, `object_store` expects the bucket in it.
fn with_endpoint(
    mut settings: AmazonS3Builder,
    mut url: Url,
    bucket: &str,
) -> Result<AmazonS3Builder, String> {
    let host = url.domain().map(str::to_owned);
    let in_host = |host: &String| format!("{host}.").starts_with(&format!("{bucket}."));
    let in_path = url.path().trim_end_matches('/').ends_with(&format!("/{bucket}"));
    let has_bucket = in_path || host.as_ref().is_some_and(in_host);
    if is_on(&settings, Key::VirtualHostedStyleRequest) && !has_bucket {
        match host {
            Some(host) if bucket.contains(':') => {
                return Err(format!("the bucket {bucket:?} cannot be put before {host}"));
            }
            Some(host) => url
                .set_host(Some(&format!("{bucket}.{host}")))
                .map_err(|error| format!("{bucket}.{host}: {error}"))?,
            // An IP address has no room for a name.
            None => settings = settings.with_virtual_hosted_style_request(false),
        }
    }
    Ok(settings.with_config(Key::S3Endpoint, url.as_str().trim_end_matches('/')))
}

/// Reads a switch as `object_store` does.
fn is_on(settings: &AmazonS3Builder, key: Key) -> bool {
    let value = settings.get_config_value(&key).unwrap_or_default();
    ["1", "true", "on", "yes", "y"].contains(&value.to_ascii_lowercase().as_str())
}
