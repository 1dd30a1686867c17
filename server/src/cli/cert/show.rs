//! `leaseholdd cert show`: describes the certificates and revocation lists in a file.

use std::fmt::Write as _;
use std::path::Path;

use leasehold_input::pem;
use leasehold_input::show::{hex, printable};
use x509_parser::extensions::GeneralName;

pub(super) fn show(path: &Path) -> Result<String, String> {
    let described = match certificates(path) {
        // A pipe can be read only once.
        first if !path.is_file() => first,
        Ok(certificates) => Ok(certificates + &lists(path).unwrap_or_default()),
        Err(_) if is_meant_as_list(path) => lists(path),
        Err(why) => lists(path).or(Err(why)),
    };
    let path = path.display();
    described.map(|text| format!("{path}\n{text}")).map_err(|why| format!("{path}: {why}"))
}

fn is_meant_as_list(path: &Path) -> bool {
    let bytes = leasehold_input::file::read(path).unwrap_or_default();
    String::from_utf8_lossy(&bytes).contains("X509 CRL")
}

fn certificates(path: &Path) -> Result<String, String> {
    let read = pem::certificates(path)?;
    let (mut text, mut ends) = (String::new(), Vec::new());
    for der in &read.found {
        let parsed = x509_parser::parse_x509_certificate(der);
        let (_, certificate) = parsed.map_err(|error| format!("it is damaged: {error}"))?;
        let names = certificate.subject_alternative_name().ok().flatten();
        let names = names.iter().flat_map(|names| &names.value.general_names);
        let names: Vec<_> = names
            .filter_map(|name| match name {
                GeneralName::DNSName(name) | GeneralName::URI(name) => Some(*name),
                _ => None,
            })
            .collect();
        let validity = certificate.validity();
        let (from, to) = (validity.not_before.to_datetime(), validity.not_after.to_datetime());
        let subject = printable(&certificate.subject().to_string()).into_owned();
        let _ = writeln!(text, "  subject: {subject}");
        if !names.is_empty() {
            let _ = writeln!(text, "  names:   {}", printable(&names.join(", ")));
        }
        let _ = writeln!(text, "  valid:   {} to {}", from.date(), to.date());
        let _ = writeln!(text, "  serial:  {}", hex(&certificate.serial.to_bytes_be()));
        ends.push((to, subject));
    }
    if let Some((end, subject)) = ends.iter().min().filter(|_| ends.len() > 1) {
        let _ = writeln!(text, "first to expire: {subject}, on {}", end.date());
    }
    if let Some(doubt) = read.doubt {
        let _ = writeln!(text, "warning: {doubt}");
    }
    Ok(text)
}

fn lists(path: &Path) -> Result<String, String> {
    let mut text = String::new();
    for der in pem::revocation_lists(path)? {
        let mut rest: &[u8] = &der;
        while !rest.is_empty() {
            let parsed = x509_parser::parse_x509_crl(rest);
            let (after, list) = parsed.map_err(|error| format!("it is damaged: {error}"))?;
            rest = after;
            let _ = writeln!(text, "  list of: {}", printable(&list.issuer().to_string()));
            if let Some(number) = list.crl_number() {
                let _ = writeln!(text, "  number:  {number}");
            }
            let _ = writeln!(text, "  issued:  {}", list.last_update().to_datetime().date());
            if let Some(due) = list.next_update() {
                let _ = writeln!(text, "  due:     {}", due.to_datetime().date());
            }
            if list.iter_revoked_certificates().next().is_none() {
                text += "  revoked: nothing\n";
            }
            for entry in list.iter_revoked_certificates() {
                let serial = hex(&entry.serial().to_bytes_be());
                let date = entry.revocation_date.to_datetime().date();
                let _ = writeln!(text, "  revoked: {serial} on {date}");
            }
        }
    }
    Ok(text)
}
