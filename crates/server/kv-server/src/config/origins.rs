//! Origins of web pages, as `--allow-origin` takes them.

use std::str::FromStr;

/// A list of origins, such as `https://admin.example,http://10.0.0.7:8000`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origins(pub Vec<String>);

impl FromStr for Origins {
    type Err = String;

    fn from_str(list: &str) -> Result<Self, String> {
        list.split(',').map(parse_origin).collect::<Result<_, _>>().map(Self)
    }
}

fn parse_origin(text: &str) -> Result<String, String> {
    let origin = text.trim().trim_end_matches('/');
    let host = origin.strip_prefix("https://").or_else(|| origin.strip_prefix("http://"));

    // A browser sends the scheme, the host and the port, and nothing else.
    let is_origin = host.is_some_and(|host| {
        !host.is_empty() && !host.contains(['/', '?', '#', '@', '*']) && host.is_ascii()
    });
    if is_origin {
        Ok(origin.to_owned())
    } else {
        let text = addresses::hide_password(text);
        Err(format!("{text:?} is not a valid origin: use https://HOST or https://HOST:PORT"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_has_a_scheme_and_a_host() {
        let list: Origins = "https://a.example/, http://[::1]:80".parse().expect("it is right");
        assert_eq!(list.0, ["https://a.example", "http://[::1]:80"]);
        for wrong in ["", "*", "a.example", "https://", "https://a.example/page", "https://*.b"] {
            let error = wrong.parse::<Origins>().expect_err(wrong);
            assert!(error.contains("https://HOST"), "{error}");
        }
    }
}
