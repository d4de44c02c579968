//! The handle of a detached lease, and its text form. With the handle, another process can resume or release the lease (H6).

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use super::shared::SharedLease;
use crate::node::OwnerToken;
use crate::options;
use crate::protocol::format::later_format;
use crate::protocol::group::{Kind, Share};
use crate::protocol::token::{FencingToken, ReadToken};
use crate::sys::millis;

/// The prefix of a handle that includes a minimum or maximum hold.
const LIMITS_PREFIX: &str = "v2:";
/// The prefix of the handle of a reader or a permit.
const SHARE_PREFIX: &str = "v3:";
/// Precedes a handle of any other format whose name is percent-encoded. Without this prefix, a `%` in a name stands for itself.
const ENCODED_PREFIX: &str = "v4:";
const ENCODED: &AsciiSet = &CONTROLS.add(b'%');
const LINE_ENDS: [char; 2] = ['\r', '\n'];

/// A lease that was [detached](crate::Lease::try_detach): its lock stays held until its TTL is over. Any process may
/// [attach it](crate::Redlock::attach), or [release](crate::Redlock::release_detached) it.
///
/// `Display` writes the handle as text that ends with the lock's name, and `FromStr` parses it:
/// `01a22951-9b43-788f-a88b-4954003a191e:1795989543746928:30000:nightly`. A process that knows it can release the lock.
///
/// A line end may follow the text, as in a file. [`resource`](Self::resource) can then include the line end, because that may be part of
/// an old handle's name. Attaching and releasing try that name first, and then the name without the line end. `Display`
/// writes such a line end back unchanged, so the handle keeps its meaning.
///
/// ```
/// use quorlock::DetachedLease;
///
/// let handle = "01a22951-9b43-788f-a88b-4954003a191e:1795989543746928:30000:nightly";
/// let lease: DetachedLease = handle.parse()?;
/// assert_eq!((lease.resource(), lease.to_string().as_str()), ("nightly", handle));
/// # Ok::<(), quorlock::NotAHandle>(())
/// ```
///
/// # Limits
/// The handle of a lease with a [`min_hold`](crate::LockRequest::min_hold) that is not over, or with a
/// [`max_hold`](crate::LockRequest::max_hold), begins with `v2:`. Both limits are moments of the
/// nodes' clocks, so the clocks of the clients play no part. A limit may be off by as much as the nodes' clocks differ, or are set
/// meanwhile.
///
/// The handle of a reader or a permit begins with `v3:`. If the lock's name has control characters, the handle begins with `v4:`, and
/// the name is percent-encoded.
///
/// After its maximum hold, the lease cannot be attached. Its lock stays held until it is released, or its last TTL is over.
/// A lock that was released before the end of its minimum hold keeps its keys, and can still be extended.
#[derive(Clone, Eq)]
pub struct DetachedLease {
    pub(crate) resource: Arc<str>,
    pub(crate) owner: OwnerToken,
    pub(crate) token: Option<FencingToken>,
    pub(crate) ttl: Duration,
    pub(crate) kind: Kind,
    /// When the minimum hold is over, in milliseconds since 1970 by the nodes' clocks.
    pub(crate) min_until: Option<u64>,
    /// When the maximum hold is over, in the same unit.
    pub(crate) max_until: Option<u64>,
    /// Whether the name ends in a raw line end of the parsed text.
    has_raw_line_end: bool,
}

impl PartialEq for DetachedLease {
    /// Ignores how the name was written.
    fn eq(&self, other: &Self) -> bool {
        let terms = |lease: &Self| {
            (
                lease.token,
                lease.ttl,
                lease.kind,
                lease.min_until,
                lease.max_until,
            )
        };
        self.resource == other.resource && self.owner == other.owner && terms(self) == terms(other)
    }
}

impl DetachedLease {
    pub(super) fn of(lease: &SharedLease) -> DetachedLease {
        let now = lease.now();
        let node_time = Duration::from_micros(lease.nodes().time().get());
        let state = lease.lock();
        let min_hold_left = (lease.started + state.settings().min_hold).since(now);
        DetachedLease {
            resource: lease.resource.clone(),
            owner: lease.owner,
            token: lease.token,
            ttl: state.confirmed_lease_ttl(),
            kind: lease.kind,
            // Rounded up, so that the lock is never freed early.
            min_until: (!min_hold_left.is_zero())
                .then(|| millis(node_time.saturating_add(min_hold_left)) + 1),
            max_until: state
                .max_hold_end()
                .map(|end| millis(node_time.saturating_add(end.since(now)))),
            has_raw_line_end: false,
        }
    }

    /// Returns the handle to try second, if this handle's text ended in a line end.
    pub(crate) fn without_line_end(&self) -> Option<DetachedLease> {
        let name = self.resource.trim_end_matches(LINE_ENDS);
        (self.has_raw_line_end && options::key("", name).is_ok()).then(|| DetachedLease {
            resource: name.into(),
            has_raw_line_end: false,
            ..*self
        })
    }

    /// Returns the locked resource.
    pub fn resource(&self) -> &str {
        &self.resource
    }

    /// Returns the value of the lock's keys on the nodes.
    pub fn owner(&self) -> OwnerToken {
        self.owner
    }

    /// Returns the fencing token. `None` if the lease has none, or is a reader's.
    pub fn fencing_token(&self) -> Option<FencingToken> {
        if self.kind == Kind::Reader {
            None
        } else {
            self.token
        }
    }

    /// Returns the [token for reads](crate::LeaseHandle::read_token). `None` if the lease has none.
    pub fn read_token(&self) -> Option<ReadToken> {
        self.token.map(ReadToken)
    }

    /// Returns what the lease holds, if it is a reader's or a permit.
    pub fn share(&self) -> Option<Share> {
        self.kind.share(self.owner.permit())
    }

    /// Returns the TTL, for which an extension keeps the lock.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }
}

/// The error for text that cannot be parsed as a [`DetachedLease`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct NotAHandle {
    /// The format number, if the text begins like a later version's handle.
    later: Option<u32>,
}

const MALFORMED: NotAHandle = NotAHandle { later: None };

impl fmt::Display for NotAHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.later {
            Some(format) => write!(
                f,
                "a handle of format {format}, from a later version of quorlock: upgrade this client"
            ),
            None => {
                f.write_str("not a handle: give all of it as it was printed, such as OWNER:TOKEN:TTL:NAME")
            }
        }
    }
}

impl fmt::Display for DetachedLease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let token = self.token.map_or(0, FencingToken::get);
        let (owner, ttl) = (self.owner.value(), self.ttl.as_millis());
        // An encoded line end is certainly part of the name, so the receiver would not try the name without the line end.
        let is_encoded = self.resource.contains(is_control) && !self.has_raw_line_end;
        let resource: &dyn fmt::Display = if is_encoded {
            f.write_str(ENCODED_PREFIX)?;
            &utf8_percent_encode(&self.resource, ENCODED)
        } else {
            &self.resource
        };
        match (
            self.min_until.unwrap_or(0),
            self.max_until.unwrap_or(0),
            self.share(),
        ) {
            (0, 0, None) => write!(f, "{owner}:{token}:{ttl}:{resource}"),
            (min, max, None) => write!(f, "{LIMITS_PREFIX}{owner}:{token}:{ttl}:{min}:{max}:{resource}"),
            (min, max, Some(share)) => write!(
                f,
                "{SHARE_PREFIX}{owner}:{token}:{ttl}:{min}:{max}:{share}:{resource}"
            ),
        }
    }
}

/// Includes Unicode's line separators, and the characters that change the direction of the text after them.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

impl fmt::Debug for DetachedLease {
    /// Omits the owner token, because anybody who reads it could release the lock.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DetachedLease")
            .field("resource", &self.resource)
            .field("fencing_token", &self.token)
            .field("ttl", &self.ttl)
            .finish_non_exhaustive()
    }
}

impl FromStr for DetachedLease {
    type Err = NotAHandle;

    fn from_str(text: &str) -> Result<Self, NotAHandle> {
        let encoded = text.strip_prefix(ENCODED_PREFIX);
        let text = encoded.map_or(text, |text| text.trim_end_matches(LINE_ENDS));
        let shared = text.strip_prefix(SHARE_PREFIX);
        let limited = text.strip_prefix(LIMITS_PREFIX).or(shared);
        if let (None, later @ Some(_)) = (limited, later_format(text)) {
            return Err(NotAHandle { later });
        }
        let mut parts = limited.map_or(text.splitn(4, ':'), |rest| {
            rest.splitn(6 + usize::from(shared.is_some()), ':')
        });
        let owner = parts.next().and_then(OwnerToken::from_value).ok_or(MALFORMED)?;
        let token = match parse_number(parts.next())? {
            0 => None,
            token => Some(FencingToken::new(token).ok_or(MALFORMED)?),
        };
        let ttl = Duration::from_millis(parse_number(parts.next())?);
        let (min, max) = match limited {
            Some(_) => (parse_number(parts.next())?, parse_number(parts.next())?),
            None => (0, 0),
        };
        let kind = match shared.map(|_| parts.next().and_then(Share::read)) {
            None => Kind::Exclusive,
            Some(Some(Share::Reader)) => Kind::Reader,
            Some(Some(Share::Permit { number, limit })) if number == owner.permit() => Kind::Permit(limit),
            Some(_) => return Err(MALFORMED),
        };
        let name = parts.next().ok_or(MALFORMED)?;
        let resource = match encoded {
            Some(_) => percent_decode_str(name)
                .decode_utf8()
                .map_err(|_| MALFORMED)?
                .into(),
            None => name.into(),
        };
        Ok(DetachedLease {
            kind,
            resource,
            owner,
            token,
            ttl,
            min_until: (min > 0).then_some(min),
            max_until: (max > 0).then_some(max),
            has_raw_line_end: name.ends_with(LINE_ENDS),
        })
    }
}

fn parse_number(digits: Option<&str>) -> Result<u64, NotAHandle> {
    digits.and_then(|digits| digits.parse().ok()).ok_or(MALFORMED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handle_round_trips() {
        for (resource, token, min_until, max_until) in [
            ("nightly", 17, None, None),
            ("1:2:c", 0, None, None),
            ("with a blank", 1, Some(5), None),
            ("1:2:c", 0, None, Some(u64::MAX)),
        ] {
            let lease = DetachedLease {
                resource: resource.into(),
                owner: OwnerToken::from(7),
                token: FencingToken::new(token),
                ttl: Duration::from_millis(30_000),
                kind: Kind::Exclusive,
                min_until,
                max_until,
                has_raw_line_end: false,
            };
            assert_eq!(
                lease.to_string().starts_with("v2:"),
                min_until.or(max_until).is_some()
            );
            assert_eq!(lease.to_string().parse(), Ok(lease.clone()));
            for kind in [Kind::Reader, Kind::Permit(8)] {
                let lease = DetachedLease {
                    kind,
                    ..lease.clone()
                };
                assert_eq!(lease.to_string().parse(), Ok(lease));
            }
            assert!(!format!("{lease:?}").contains(&OwnerToken::from(7).value()));
        }
        let owner = OwnerToken::from(7).value();
        for wrong in [
            String::new(),
            owner.clone(),
            format!("{owner}:1:r"),
            format!("{owner}:x:1:r"),
            format!("{owner}:1:-1:r"),
            format!("{owner}:99999999999999999999:1:r"),
            format!("v2:{owner}:1:1:r"),
            format!("v2:{owner}:1:1:1:1"),
            format!("v3:{owner}:1:1:0:0:w:r"),
            format!("v3:{owner}:1:1:0:0:6/8:r"),
            format!("v3:{owner}:1:1:0:0:r"),
            "me:1:1:r".to_owned(),
        ] {
            assert_eq!(wrong.parse::<DetachedLease>(), Err(MALFORMED), "{wrong}");
        }
    }
}
