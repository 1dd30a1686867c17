//! The syntax of `HOST:PORT`, and of lists of addresses. Nothing here resolves a name.

use std::net::Ipv6Addr;

/// Splits a list at commas, and also at semicolons, blanks and line ends between addresses. Items are
/// trimmed, and a separator at the end is allowed. An empty list has one empty item.
pub fn items(list: &str) -> Vec<&str> {
    let list = list.trim_start_matches('\u{feff}').trim();
    let list = list.strip_suffix([',', ';']).unwrap_or(list);
    let mut items = Vec::new();
    for item in list.split(',') {
        let parts = item.split(|letter: char| letter == ';' || letter.is_whitespace());
        let parts: Vec<_> = parts.filter(|part| !part.is_empty()).collect();
        // Otherwise it is one item with blanks, as `2 = host:7401`, or a mistake to quote as a whole.
        if parts.len() > 1 && parts.iter().all(|part| part.contains(':')) {
            items.extend(parts);
        } else {
            items.push(item.trim());
        }
    }
    items
}

/// Returns the host, without the brackets of an IPv6 address, and the port.
pub fn split(address: &str) -> Result<(&str, u16), &'static str> {
    const NO_PORT: &str = "the port is missing; by default it is 7400 for clients, 7401 for peers";
    if address.is_empty() {
        return Err("the item is empty");
    }
    if address.contains("://") {
        return Err("a scheme is not expected, only HOST:PORT");
    }
    let (host, port) = if let Some(rest) = address.strip_prefix('[') {
        let (host, rest) = rest.split_once(']').ok_or("the closing bracket is missing")?;
        host.parse::<Ipv6Addr>().map_err(|_| "no IPv6 address in the brackets")?;
        (host, rest.strip_prefix(':').ok_or(NO_PORT)?)
    } else {
        let (host, port) = address.rsplit_once(':').ok_or(NO_PORT)?;
        if host.contains(|letter: char| letter.is_whitespace() || "/[]".contains(letter)) {
            return Err("the host has a character that no host has");
        }
        if host.contains(':') {
            return Err("an IPv6 address needs brackets, as in [::1]:7400");
        }
        (host, port)
    };
    if host.is_empty() {
        return Err("the host is missing");
    }
    match port.parse() {
        Ok(port @ 1..) => Ok((host, port)),
        _ => Err("the port is not a number from 1 to 65535"),
    }
}
