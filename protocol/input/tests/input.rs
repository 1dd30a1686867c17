//! The same content in the forms in which people save and type it, and what must be refused.
#![allow(clippy::unwrap_used, reason = "helpers of tests")]

use std::path::Path;
use std::time::Duration;

use leasehold_input::{address, duration, file, pem, secret, show, toml};

fn read<T>(bytes: impl AsRef<[u8]>, reader: fn(&Path) -> Result<T, String>) -> Result<T, String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, bytes).unwrap();
    reader(file.path())
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

/// A text as editors and shells save it.
fn saved(text: &str) -> Vec<Vec<u8>> {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let mut forms: Vec<Vec<u8>> = vec![text.into(), text.trim_end().into(), windows.clone().into()];
    forms.extend([u16::to_le_bytes, u16::to_be_bytes].map(|order| utf16(&windows, order)));
    forms
}

#[test]
fn the_limit_is_exact() {
    let len = file::LEN_MAX as usize;
    assert_eq!(read(vec![b'a'; len], file::read).unwrap().len(), len);
    assert!(read(vec![b'a'; len + 1], file::read).unwrap_err().contains("4 MiB"));
    let page = include_str!("../../../docs/reference/limits.md");
    assert!(page.contains(&format!("| {} MiB | Refused", len >> 20)));
}

#[test]
fn toml_is_the_same_in_every_encoding_and_nothing_is_guessed() {
    for form in saved("a = \"é\"\nb = 1\n") {
        let text = read(&form, toml::read).unwrap();
        let lines: Vec<_> = text.trim_start_matches('\u{feff}').lines().collect();
        assert_eq!(lines, ["a = \"é\"", "b = 1"], "{form:?}");
    }
    let marked = "\u{feff}a = 1\r\n";
    assert_eq!(read(marked, toml::read).unwrap(), marked, "its digest must not change");
    assert!(read(b"# \xfc\na = 1 # \xe9\xe9", toml::read).unwrap().contains("\na = 1 #"));
    for value in [&b"# \xfc\na = \"caf\xe9\""[..], b"\na = \"#\xe9\" # b", b"a = '''\n# \xe9'''"] {
        assert!(read(value, toml::read).unwrap_err().starts_with("line 2 is not in UTF-8"));
    }
    for other in [b"\xff\xfe\0\0a\0\0\0".to_vec(), utf16("a = 1", u16::to_le_bytes)] {
        assert!(read(other, toml::read).unwrap_err().contains("save the file as UTF-8"));
    }
    assert!(toml::explain("a = 1\nb = “x”", 10, "wrong").contains("U+201C"));
}

const ONE: &str = "-----BEGIN CERTIFICATE-----\nb25l\nb25l\n-----END CERTIFICATE-----\n";
const TWO: &str = "-----BEGIN CERTIFICATE-----\ndHdv\n-----END CERTIFICATE-----\n";

fn certificates(bytes: impl AsRef<[u8]>) -> Result<String, String> {
    let found = read(bytes, pem::certificates)?;
    Ok(found.iter().map(|der| String::from_utf8_lossy(der)).collect::<Vec<_>>().join(" "))
}

#[test]
fn both_certificates_are_found_however_they_were_saved() {
    for form in saved(&format!("subject=Zürich\n{ONE}\n\u{feff}{TWO}")) {
        assert_eq!(certificates(&form).unwrap(), "oneone two", "{form:?}");
    }
}

#[test]
fn a_certificate_is_never_dropped_in_silence_unless_it_is_commented_out() {
    let commented = format!("{ONE}# {}", TWO.replace('\n', "\n# "));
    assert_eq!(certificates(commented).unwrap(), "oneone");
    for second in [
        format!("#{TWO}"),
        TWO[1..].to_owned(),
        TWO.replace("CERT", "X509 CERT"),
        format!("  {}", TWO.replace('\n', "\n  ")),
        format!("{TWO:?}"),
    ] {
        let error = certificates(format!("{ONE}{second}")).unwrap_err();
        assert!(error.contains("only 1 of 2 blocks"), "{second}: {error}");
    }
    for (text, why) in [
        (format!("{}{TWO}", ONE.trim_end()), "only 1 of 2 blocks"),
        (format!("{ONE}{}", &TWO[..32]), "cut off"),
        (format!("{}{TWO}", &ONE[..33]), "only 1 of 2 blocks"),
        (format!("{ONE}{}", TWO.replace("dH", "d?")), "not base64"),
        ("LS0tLS1CRUdJTi".to_owned(), "base64 -d"),
    ] {
        let error = certificates(&text).unwrap_err();
        assert!(error.contains(why), "{text}: {error}");
    }
    let unmarked = utf16(TWO, u16::to_le_bytes);
    assert!(certificates([ONE.as_bytes(), &unmarked].concat()).unwrap_err().contains("UTF-8"));
}

#[test]
fn a_trusted_certificate_counts_unless_its_settings_limit_it() {
    // Each is the same sequence of one byte, with what OpenSSL appends.
    for (settings, base64, is_accepted) in [
        ("none", "MAF4", true),
        ("an alias", "MAF4MAMMAWE=", true),
        ("trusted for anything", "MAF4MAgwBgYEVR0lAA==", true),
        ("trusted for servers and clients", "MAF4MBYwFAYIKwYBBQUHAwEGCCsGAQUFBwMC", true),
        ("trusted for servers", "MAF4MAwwCgYIKwYBBQUHAwE=", false),
        ("rejected for servers", "MAF4MAygCgYIKwYBBQUHAwE=", false),
        ("rejected for mail", "MAF4MAygCgYIKwYBBQUHAwQ=", true),
        ("cut off", "MAF4MAwwCgYI", false),
    ] {
        let second = TWO.replace("CERT", "TRUSTED CERT").replace("dHdv", base64);
        let suits_clients = is_accepted || settings == "trusted for servers";
        assert_eq!(read(&second, pem::client_cas).is_ok(), suits_clients, "{settings}");
        match certificates(format!("{ONE}{second}")) {
            Ok(found) => assert!(is_accepted && found == "oneone 0\u{1}x", "{settings}: {found}"),
            Err(why) => {
                assert!(
                    !is_accepted && why.starts_with("certificate 2 is a TRUSTED"),
                    "{settings}"
                );
            }
        }
    }
}

#[test]
fn a_revocation_list_is_read_or_refused_but_never_skipped() {
    let bare = format!("MIIB{}", "A".repeat(60));
    let list = format!("-----BEGIN X509 CRL-----\n{bare}\n-----END X509 CRL-----\n");
    let count = |bytes: &[u8]| read(bytes, pem::revocation_lists).map(|lists| lists.len());
    let described = format!("Issuer: CN = MI6\n\tSerial Number: {}\n", "0A".repeat(20));
    for form in saved(&format!("{described}{list}{ONE}# {bare}\n{list}")) {
        assert_eq!(count(&form), Ok(2), "{form:?}");
    }
    assert_eq!(count(bare.as_bytes()), Ok(1));
    for further in [
        bare.clone().into_bytes(),
        format!("  {bare}").into(),
        format!(r#"{{"result":"{bare}"}}"#).into(),
        bare.replace("MIIB", "LS0t").into(),
        list.replace("X509 CRL", "CRL").into(),
        list.replace("X509 CRL", "PKCS7").into(),
        list.to_lowercase().replace(&bare.to_lowercase(), &bare).into(),
        b"\x30\x81\x03\x02\x01\x01".to_vec(),
    ] {
        let why = count(&[list.as_bytes(), &further].concat()).unwrap_err();
        assert!(why.contains("may begin a further revocation list"), "{why}");
        count(&[ONE.as_bytes(), &further, b"\n", list.as_bytes()].concat()).unwrap_err();
    }
    count(format!("{bare}\n{list}").as_bytes()).unwrap_err();
    count(format!("MIIBAA==\n{bare}").as_bytes()).unwrap_err();
}

#[test]
fn a_key_is_found_beside_certificates_and_a_passphrase_is_named() {
    let key = TWO.replace("CERTIFICATE", "EC PRIVATE KEY");
    for form in saved(&format!("{ONE}{key}")) {
        assert_eq!(read(form, pem::private_key).unwrap().secret_der(), b"two");
    }
    let old_style = key.replace("dHdv", "Proc-Type: 4,ENCRYPTED\n\ndHdv");
    for locked in [key.replace("EC", "ENCRYPTED"), old_style] {
        assert!(read(locked, pem::private_key).unwrap_err().contains("passphrase"));
    }
}

#[test]
fn a_secret_keeps_its_bytes_and_knows_its_visible_text() {
    let typed = [" 0123456789\n", "\n0123456789", "0123456789\u{a0}"].map(Vec::from);
    for form in [saved("0123456789\n"), typed.into()].concat() {
        let secret = read(&form, secret::read).unwrap();
        assert_eq!(secret, form.trim_ascii_end());
        assert_eq!(secret::doubt(&secret).is_some(), secret != b"0123456789", "{form:?}");
        assert_eq!(secret::visible(&secret).unwrap_or(secret), b"0123456789", "{form:?}");
    }
    for binary in
        [&b" \x01\x02\x03"[..], b"\xff\xfe\x80\x90ab", b"\xef\xbb\xbf\xff", b"a\0\x07\x08"]
    {
        assert_eq!(read(binary, secret::read).unwrap(), binary);
        assert_eq!(secret::doubt(binary), None);
    }
}

#[test]
fn times_have_units() {
    for (text, ms) in [
        ("500ms", 500),
        ("015s", 15_000),
        ("2m", 120_000),
        ("1h", 3_600_000),
        ("18446744073709551615ms", u64::MAX),
        ("18446744073709551s", 18_446_744_073_709_551_000),
        ("1m30s", 90_000),
        ("1m 30s", 90_000),
        ("1.5s", 1_500),
        ("2min", 120_000),
        (" 30 s\r", 30_000),
        ("1d", 86_400_000),
        ("0", 0),
        ("1us", 1),
        ("18446744073709551615s 0.5s 0.5s", u64::MAX),
    ] {
        assert_eq!(duration::parse(text), Ok(Duration::from_millis(ms)), "{text}");
    }
    for bad in ["", "s", "-1s", "+1ms", "1m30", "1 5s", "1,5s", "1:30", "1e3s", "inf", "5M", "5 M"]
    {
        assert!(duration::parse(bad).is_err(), "{bad}");
    }
    assert!(duration::parse("30").unwrap_err().contains("30s"));
    assert!(duration::parse("18446744073709551615h").unwrap_err().contains("too long"));
}

#[test]
fn lists_have_any_usual_separator() {
    for list in
        ["a:1,[::1]:2", " a:1 , [::1]:2, ", "a:1 [::1]:2", "a:1; [::1]:2;", "a:1\r\n[::1]:2\n"]
    {
        assert_eq!(address::items(list), ["a:1", "[::1]:2"], "{list}");
    }
    assert_eq!(address::items("1 = a:1,,ho st:2"), ["1 = a:1", "", "ho st:2"]);
    assert!(address::split("https://a:1").unwrap_err().contains("scheme"));
}

#[test]
fn hidden_characters_are_written_out_and_messages_stay_short() {
    let plain = "jobs/é \\ 日本 שלום 🔒";
    assert_eq!(show::printable(plain), plain);
    let escaped = show::printable("\n\u{9b}\u{202e}\u{200b}\u{3164}\u{e0041}");
    assert_eq!(escaped, r"\u000a\u009b\u202e\u200b\u3164\udb40\udc41");
    let brief = show::brief(&format!("key: {} is wrong", "é".repeat(100_000)));
    assert!(brief.len() < 1000 && brief.starts_with("key: ") && brief.ends_with("is wrong"));
    let listed = show::problems((0..25).map(|number| number.to_string()));
    assert_eq!(listed[19..], ["19", "and 5 more"]);
}
