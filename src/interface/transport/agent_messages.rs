//! The parts of the ssh-agent protocol (draft-ietf-sshm-ssh-agent) that this crate parses itself.
//!
//! russh's agent client rejects the whole list of keys if one key has a type that it does not know,
//! or a comment that is not UTF-8. People keep keys for other hosts in the same agent, so such a
//! key must not hide the others.

/// The maximum size of a response from OpenSSH's agent (`AGENT_MAX_LEN` in ssh-agent.c).
pub(super) const RESPONSE_BYTES_MAX: u32 = 256 << 10;

/// Message numbers of the agent protocol, from sections 3.1 and 6.1 of the draft.
pub(super) const FAILURE: u8 = 5;
pub(super) const REQUEST_IDENTITIES: u8 = 11;
pub(super) const IDENTITIES_ANSWER: u8 = 12;
pub(super) const SIGN_REQUEST: u8 = 13;
pub(super) const SIGN_RESPONSE: u8 = 14;

/// Parses the response to [`REQUEST_IDENTITIES`]: a count, then the bytes and the comment of each
/// key. Returns the keys and certificates in wire format.
pub(super) fn listed_keys(response: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (count, mut list) = response.strip_prefix(&[IDENTITIES_ANSWER])?.split_first_chunk()?;
    // The count needs no limit. If it is higher than the actual number of keys, `field` runs out of
    // input and ends the loop.
    let mut keys = Vec::new();
    for _ in 0..u32::from_be_bytes(*count) {
        keys.push(field(&mut list)?.to_vec());
        let _comment = field(&mut list)?;
    }
    Some(keys)
}

/// Takes one length-prefixed field.
pub(super) fn field<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = bytes.split_first_chunk()?;
    let length = usize::try_from(u32::from_be_bytes(*length)).ok()?;
    let (field, rest) = rest.split_at_checked(length)?;
    *bytes = rest;
    Some(field)
}
