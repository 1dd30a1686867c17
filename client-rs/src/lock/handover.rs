//! `Handover`: everything that another process needs to continue a hold.
//!
//! The text of a handover contains the lease's secret, with which any process can renew the hold
//! and release it. `Debug` never shows the secret.

use std::fmt::Write as _;
use std::str::FromStr;

use leasehold_input::show::hex;
use leasehold_protocol::error::ErrorCode;
use leasehold_protocol::ids::{ClusterId, LeaseId, Mode, Number, Secret, Token};

use super::acquiring::Interest;
use super::guard::Guard;
use crate::client::Client;
use crate::core::Passed;
use crate::error::{Error, Failure, runtime_ended};

/// First field of the text, with the version of its format.
const FORM: &str = "leasehold-handover-1";
/// Room for all fields but the key.
const FIXED_LEN_MAX: usize = 208;

/// A hold with a lease of its own that one process handed over, for another process to continue.
///
/// Pass its text to one process, and keep it secret: any process that has it can renew the hold and
/// release it. If no process takes the hold over, it ends with its lease, at most a TTL after the
/// last renewal.
///
/// ```no_run
/// # async fn example(session: leasehold::Session, other: leasehold::Client)
/// # -> Result<(), leasehold::Error> {
/// use std::time::Duration;
///
/// let guard = session.lock("jobs/nightly").with_own_ttl(Duration::from_secs(60)).await?;
/// let text = guard.hand_over().expect("it has a lease of its own").to_text();
/// // ... in the other process, with the same token:
/// let guard = other.take_over(&text.parse()?).await?;
/// guard.release().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handover {
    cluster: ClusterId,
    pub(super) passed: Passed,
}

impl Handover {
    pub(crate) const fn new(cluster: ClusterId, passed: Passed) -> Self {
        Self { cluster, passed }
    }

    /// The key.
    pub fn key(&self) -> &str {
        std::str::from_utf8(&self.passed.key).unwrap_or_default()
    }

    /// Returns the hold's fencing token, which a handover does not change.
    pub const fn token(&self) -> Token {
        self.passed.token
    }

    /// Returns the handover as one line of ASCII without spaces. It is secret; `parse` reads it.
    pub fn to_text(&self) -> String {
        self.write(FORM)
    }

    pub(super) fn write(&self, form: &str) -> String {
        let Passed { key, mode, token, floor, number, lease, secret, ttl_ms } = &self.passed;
        let [cluster, secret] = [self.cluster.0, secret.0].map(u128::from_be_bytes);
        let [lease, number, token, floor] = [lease.0, number.0, token.0, floor.0];
        let mut text = String::with_capacity(FIXED_LEN_MAX + 2 * key.len());
        let _ = write!(text, "{form}.{lease}.{number}.{token}.{floor}.{}.{ttl_ms}", mode.0);
        let _ = write!(text, ".{cluster:032x}.{secret:032x}.");
        text.push_str(&hex(key));
        seal(text)
    }

    /// Fails unless the hold belongs to this cluster.
    pub(super) fn check_cluster(&self, here: ClusterId) -> Result<(), Failure> {
        let cluster = self.cluster;
        if here == cluster {
            return Ok(());
        }
        let text =
            format!("the hold belongs to cluster {cluster}, but this client uses cluster {here}");
        Err(Failure::new(ErrorCode::WRONG_CLUSTER, text))
    }
}

/// Appends a checksum, so that a truncated or changed text is rejected.
fn seal(mut text: String) -> String {
    let sum = checksum(&text);
    text.push('.');
    text.push_str(&hex(&sum));
    text
}

fn checksum(text: &str) -> [u8; 4] {
    crc32c::crc32c(text.as_bytes()).to_be_bytes()
}

impl FromStr for Handover {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        Self::read(FORM, text)
    }
}

impl Handover {
    pub(super) fn read(form: &str, text: &str) -> Result<Self, Error> {
        let sealed = text.trim().rsplit_once('.');
        let sealed = sealed.filter(|(said, sum)| hex(&checksum(said)) == *sum);
        let (said, _) = sealed.ok_or_else(|| misread("its checksum does not match"))?;
        let fields = said.strip_prefix(form).unwrap_or_default();
        let mut parts = Vec::with_capacity(10);
        parts.extend(fields.split('.'));
        let ["", lease, number, token, floor, mode, ttl_ms, cluster, secret, key] = parts[..]
        else {
            return Err(misread("its format is unknown to this version"));
        };
        let passed = Passed {
            key: bytes("key", key)?,
            mode: Mode(int("mode", mode)?),
            token: Token(int("token", token)?),
            floor: Token(int("floor", floor)?),
            number: Number(int("number", number)?),
            lease: LeaseId(int("lease", lease)?),
            secret: Secret(sixteen("secret", secret)?),
            ttl_ms: int("TTL", ttl_ms)?,
        };
        Ok(Self { cluster: ClusterId(sixteen("cluster", cluster)?), passed })
    }
}

impl Client {
    /// Continues a hold that another process handed over; returns once a renewal has confirmed that
    /// the hold still exists. Fails with `ErrorKind::Lost` if the hold had ended before, and
    /// with `wrong_cluster` if it belongs to another cluster. A failed call does not release the
    /// hold.
    pub async fn take_over(&self, handover: &Handover) -> Result<Guard, Error> {
        let passed = handover.passed.clone();
        let key = passed.key.clone();
        let (op, answer) = self.inner.engine.enter(|inner, now| {
            handover.check_cluster(inner.core.cluster())?;
            let op = inner.core.take_over(now, passed);
            inner.await_acquire(op)
        })?;
        let mut interest = Interest::new(&self.inner, op);
        let granted = answer.await.unwrap_or_else(|_| Err(runtime_ended()));
        interest.settle();
        Ok(Guard::taken_over(&self.inner, op, key.into(), granted?))
    }
}

fn misread(why: &str) -> Error {
    Error::new(ErrorCode::MALFORMED, format!("this is not the text of a handover: {why}"))
}

fn int<T: FromStr>(what: &str, text: &str) -> Result<T, Error> {
    text.parse().map_err(|_| misread(&format!("its {what} is no number in range")))
}

fn bytes(what: &str, text: &str) -> Result<Vec<u8>, Error> {
    let (pairs, rest) = text.as_bytes().as_chunks();
    if !rest.is_empty() || !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(misread(&format!("its {what} is not in hexadecimal")));
    }
    // Without a branch, which random digits would often mispredict.
    let value = |digit: u8| (digit & 0xf) + 9 * (digit >> 6);
    Ok(pairs.iter().map(|&[high, low]| value(high) << 4 | value(low)).collect())
}

fn sixteen(what: &str, text: &str) -> Result<[u8; 16], Error> {
    let bytes = bytes(what, text)?;
    bytes.try_into().map_err(|_| misread(&format!("its {what} does not have 16 bytes")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn handover() -> Handover {
        let passed = Passed {
            key: "jobs/é".as_bytes().to_vec(),
            mode: Mode::permits(3),
            token: Token(u64::MAX),
            floor: Token(7),
            number: Number(4),
            lease: LeaseId(9),
            secret: Secret([0xab; 16]),
            ttl_ms: 60_000,
        };
        Handover::new(ClusterId([0x1f; 16]), passed)
    }

    #[test]
    fn a_text_says_everything_and_debug_keeps_the_secret() {
        let text = handover().to_text();
        assert!(text.is_ascii() && !text.contains(char::is_whitespace), "{text}");
        assert_eq!(format!("{text}\n").parse(), Ok(handover()));
        assert!(!format!("{:?}", handover()).contains("171"), "the secret's bytes are not shown");
    }

    #[test]
    fn a_text_of_release_36b3356_is_written_as_it_was_read() {
        let text = "leasehold-handover-1.10.7.1152921504606847058.1152921504606847058.0.600000.\
            54a40e867fef124e939df4b9ebd80dec.069899a7076c4caa57895aae720da9c4.\
            6c6f672f68616e6465642d6f766572.7455a2bc";
        let handover: Handover = text.parse().expect("valid");
        assert_eq!((handover.key(), handover.to_text().as_str()), ("log/handed-over", text));
    }

    #[test]
    fn a_text_that_was_cut_or_changed_is_refused_with_what_is_wrong() {
        let text = handover().to_text();
        for changed in [
            String::new(),
            text.replace(".60000.", ".60001."),
            text.rsplit_once('.').expect("parts").0.to_owned(),
            text[..text.len() - 1].to_owned(),
        ] {
            let error = changed.parse::<Handover>().expect_err("refused");
            assert_eq!(error.code(), ErrorCode::MALFORMED);
            assert!(error.message().contains("checksum"), "{changed}: {error}");
        }
        let text = text.rsplit_once('.').expect("a checksum").0;
        for (bad, why) in [
            (text.replace("handover-1", "handover-2"), "form"),
            (text.rsplit_once('.').expect("parts").0.to_owned(), "form"),
            (text.replace(".60000.", ".-1."), "TTL"),
            (text.replace(".9.", ".x."), "lease"),
            (text.replacen("abab", "ab", 1), "secret does not have 16 bytes"),
            (text.replacen("abab", "zzab", 1), "secret is not in hexadecimal"),
            (text[..text.len() - 1].to_owned(), "key is not in hexadecimal"),
        ] {
            let error = seal(bad.clone()).parse::<Handover>().expect_err("refused");
            assert_eq!(error.code(), ErrorCode::MALFORMED);
            assert!(error.message().contains(why), "{bad}: {error}");
        }
    }
}
