//! Parses a certificate's `source-address` option, which restricts the client addresses from which
//! the certificate may be used.
//!
//! As in OpenSSH, the value is a comma-separated list of addresses and CIDR blocks. Host names,
//! wildcards and negation are not supported. If any item is invalid, the list must not allow any
//! address.

use ipnet::IpNet;
use std::net::IpAddr;
use std::str::FromStr;

/// A list of CIDR blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AddressList(Vec<IpNet>);

impl AddressList {
    /// Returns whether `address` is in one of the blocks. An IPv4-mapped IPv6 address counts as
    /// IPv4.
    pub fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        self.0.iter().any(|block| block.contains(&address))
    }
}

impl FromStr for AddressList {
    type Err = String;

    fn from_str(text: &str) -> Result<AddressList, String> {
        text.split(',').map(parse_block).collect::<Result<_, _>>().map(AddressList)
    }
}

fn parse_block(text: &str) -> Result<IpNet, String> {
    let block = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    block.map_err(|_| format!("{text:?} is neither an address nor a network such as 10.0.0.0/8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contains(list: &str, address: &str) -> bool {
        list.parse::<AddressList>().unwrap().contains(address.parse().unwrap())
    }

    #[test]
    fn blocks_hold_their_addresses_and_no_others() {
        assert!(contains("10.0.0.0/8,192.168.1.7", "10.200.3.4"));
        assert!(contains("10.0.0.0/8,192.168.1.7", "192.168.1.7"));
        assert!(!contains("10.0.0.0/8,192.168.1.7", "192.168.1.8"));
        assert!(!contains("10.0.0.0/8", "11.0.0.0"));
        assert!(contains("0.0.0.0/0", "203.0.113.9"));
        assert!(!contains("0.0.0.0/0", "2001:db8::1"));
        assert!(contains("2001:db8::/32", "2001:db8:1::9"));
        assert!(!contains("2001:db8::/32", "2001:db9::9"));
        assert!(contains("::/0", "2001:db8::1"));
    }

    #[test]
    fn mapped_addresses_count_as_what_they_map() {
        assert!(contains("127.0.0.0/8", "::ffff:127.0.0.1"));
    }

    #[test]
    fn a_list_with_anything_else_in_it_is_refused_whole() {
        for list in ["", "10.0.0.0/33", "10.0.0.0/8,", "*.example.org", "!10.0.0.1", "10.0.0.0/-1"]
        {
            assert!(list.parse::<AddressList>().is_err(), "{list:?}");
        }
    }
}
