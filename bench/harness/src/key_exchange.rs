//! Reads from the wire which key exchange a TLS 1.3 connection has negotiated.

use crate::proxy::Proxy;

/// The number of the group X25519MLKEM768.
pub const POST_QUANTUM: u16 = 0x11ec;

const HANDSHAKE_RECORD: u8 = 22;
const KEY_SHARE: u16 = 51;
/// The headers of the record and of the message, the version, and the random bytes.
const SESSION_ID_AT: usize = 5 + 4 + 2 + 32;

/// Returns the group of each connection that the proxy has recorded, and that the server has answered.
pub fn groups(proxy: &Proxy) -> Vec<u16> {
    let answers = proxy.recordings().into_iter().map(|recording| recording.to_client);
    let groups = answers.filter(|answer| !answer.is_empty()).map(|answer| group_of(&answer));
    groups.map(|group| group.expect("a server begins with its hello")).collect()
}

/// Returns the group in a server's hello. If the server asks for another key share, that is the group too.
fn group_of(answer: &[u8]) -> Option<u16> {
    let number_at = |at: usize| answer.get(at..)?.first_chunk().copied().map(u16::from_be_bytes);
    if answer.first() != Some(&HANDSHAKE_RECORD) {
        return None;
    }
    let session_id_len = usize::from(*answer.get(SESSION_ID_AT)?);
    // The cipher suite, the compression and the length of the extensions lie between.
    let mut extension = SESSION_ID_AT + 1 + session_id_len + 2 + 1 + 2;
    while number_at(extension)? != KEY_SHARE {
        extension += 4 + usize::from(number_at(extension + 2)?);
    }
    number_at(extension + 4)
}
