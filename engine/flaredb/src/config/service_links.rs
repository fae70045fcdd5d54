//! Recognizes the variables that Kubernetes and Docker set for a service or linked container named
//! `flaredb` or `flaredb-...`. They share the prefix of the settings.

/// Returns whether the variable `FLAREDB_<key>` with this value describes such a service.
pub(super) fn is_service_link(key: &str, value: &[u8]) -> bool {
    let words: Vec<&str> = key.split('_').collect();
    let is_port = |word: &str| word.parse::<u16>().is_ok();
    let is_url = [&b"tcp://"[..], b"udp://", b"sctp://"].iter().any(|s| value.starts_with(s));
    matches!(words[..], [.., "SERVICE", "HOST"])
        || words.windows(2).any(|pair| pair == ["SERVICE", "PORT"])
        || words
            .windows(3)
            .any(|w| matches!(w, ["PORT", port, "TCP" | "UDP" | "SCTP"] if is_port(port)))
        || matches!(words[..], [.., "PORT"]) && is_url
        || matches!(words[..], [.., "NAME"]) && value.starts_with(b"/")
        || words[..words.len() - 1].contains(&"ENV")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_are_told_from_misspelled_settings() {
        for (key, value) in [
            ("SERVICE_HOST", "10.0.0.1"),
            ("SERVICE_PORT", "7000"),
            ("HEADLESS_SERVICE_PORT_PEER", "7100"),
            ("PORT", "tcp://10.0.0.1:7000"),
            ("0_PORT_7000_TCP_ADDR", "10.0.0.1"),
            ("NAME", "/web/flaredb"),
            ("ENV_FLAREDB_NODE", "1"),
        ] {
            assert!(is_service_link(key, value.as_bytes()), "{key}");
        }
        for (key, value) in
            [("PORT", "7000"), ("HOST", "a"), ("NAME", "a"), ("PASWORD", "a"), ("", "")]
        {
            assert!(!is_service_link(key, value.as_bytes()), "{key}");
        }
    }
}
