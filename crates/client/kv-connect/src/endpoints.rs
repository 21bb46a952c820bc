//! Converts `--cluster` and `--endpoints` to client addresses.

use addresses::Address;

/// Converts the Raft addresses of a cluster's members to client addresses by adding `offset` to
/// each port.
pub(crate) fn of_cluster(list: &str, offset: u16) -> Result<Vec<String>, String> {
    let members = addresses::members(list).map_err(|error| format!("--cluster: {error}"))?;

    let mut endpoints = Vec::new();
    for (_, address) in members {
        let Some(client_address) = address.with_offset(offset) else {
            return Err(format!(
                "port {} of {address} plus the client port offset {offset} exceeds 65535: use a \
                 smaller --client-port-offset, or --endpoints",
                address.port()
            ));
        };
        endpoints.push(client_address.to_string());
    }
    Ok(endpoints)
}

/// Parses a list of client addresses.
pub(crate) fn of_endpoints(list: &str) -> Result<Vec<String>, String> {
    let mut endpoints = Vec::new();
    for part in list.split(',').filter(|part| !part.trim().is_empty()) {
        let address: Address = part.parse().map_err(|error| format!("--endpoints: {error}"))?;
        endpoints.push(address.to_string());
    }

    if endpoints.is_empty() {
        return Err("--endpoints is empty: specify at least one HOST:PORT".into());
    }
    Ok(endpoints)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_served_at_its_ports_plus_the_offset() {
        let expected = Ok(vec!["a:9080".to_owned(), "[::1]:9081".to_owned()]);
        assert_eq!(of_cluster("1=a:8080,2=[::1]:8081", 1000), expected);
        assert_eq!(of_cluster("a:8080, [::1]:8081", 1000), expected);
        assert_eq!(of_cluster("a:65535", 0), Ok(vec!["a:65535".to_owned()]));
    }

    #[test]
    fn endpoints_are_used_as_they_are() {
        assert_eq!(of_endpoints("a:1,b:2"), Ok(vec!["a:1".to_owned(), "b:2".to_owned()]));
    }

    #[test]
    fn a_url_is_an_address() {
        assert_eq!(of_endpoints("http://a:1,http://b:2/"), of_endpoints("a:1,b:2"));
        assert_eq!(of_cluster("1=http://a:8080", 1000), of_cluster("a:8080", 1000));
    }

    #[test]
    fn invalid_addresses_are_refused_with_the_flag() {
        for (list, part) in [("", "list is empty"), ("a", "\"a\""), ("a:64536", "exceeds 65535")] {
            let error = of_cluster(list, 1000).expect_err(list);
            assert!(error.contains(part), "{list}: {error}");
        }

        for (list, part) in [("", "is empty"), ("a:1,b", "--endpoints: \"b\"")] {
            let error = of_endpoints(list).expect_err(list);
            assert!(error.contains(part), "{list}: {error}");
        }
    }
}
