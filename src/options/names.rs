//! Validates resource names, key prefixes, client names and node addresses, and builds Redis keys and patterns from
//! them.

use std::sync::Arc;

use super::error::ConfigError;
use super::limits::{MAX_NAME_BYTES, MAX_NODES, MAX_PREFIX_BYTES, MAX_RESOURCE_BYTES};
use super::suffixes::RESERVED;

/// Validates a resource name, and returns its Redis key: the prefix followed by the name.
pub(crate) fn key(prefix: &str, resource: &str) -> Result<Arc<str>, ConfigError> {
    if resource.is_empty() {
        return Err(ConfigError::EmptyResource);
    }
    if resource.len() > MAX_RESOURCE_BYTES {
        return Err(ConfigError::LongResource {
            bytes: resource.len(),
        });
    }
    let key: Arc<str> = [prefix, resource].concat().into();
    match RESERVED.into_iter().find(|suffix| key.ends_with(suffix)) {
        Some(suffix) => Err(ConfigError::ReservedName { key, suffix }),
        None => Ok(key),
    }
}

pub(crate) fn check_prefix(prefix: &str) -> Result<(), ConfigError> {
    if prefix.len() > MAX_PREFIX_BYTES {
        return Err(ConfigError::LongPrefix { bytes: prefix.len() });
    }
    Ok(())
}

/// Checks the number of nodes, and that each address occurs once.
pub(crate) fn check_addresses(addresses: &[Arc<str>]) -> Result<(), ConfigError> {
    check_count(addresses.len())?;
    for (index, address) in addresses.iter().enumerate() {
        if addresses[..index].contains(address) {
            return Err(ConfigError::DuplicateNode {
                name: address.clone(),
            });
        }
    }
    Ok(())
}

/// Checks the number of nodes.
pub(crate) fn check_count(nodes: usize) -> Result<(), ConfigError> {
    match nodes {
        0 => Err(ConfigError::NoNodes),
        1..=MAX_NODES => Ok(()),
        _ => Err(ConfigError::TooManyNodes { nodes }),
    }
}

/// Returns whether the key ends in a reserved suffix, and so is not a lock.
pub(crate) fn is_reserved(key: &str) -> bool {
    RESERVED.iter().any(|suffix| key.ends_with(suffix))
}

/// Escapes `text` for use in a Redis glob pattern, such as that of `SCAN MATCH`.
pub(crate) fn literal(text: &str) -> String {
    let mut pattern = String::with_capacity(text.len());
    for character in text.chars() {
        if matches!(character, '*' | '?' | '[' | ']' | '\\') {
            pattern.push('\\');
        }
        pattern.push(character);
    }
    pattern
}

/// Checks the length of a client's name.
pub(crate) fn check_name(name: Option<&str>) -> Result<(), ConfigError> {
    let bytes = name.map_or(0, str::len);
    if bytes > MAX_NAME_BYTES {
        return Err(ConfigError::LongName { bytes });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn literal_escapes_glob_characters() {
        assert_eq!(literal("app[1]*:"), "app\\[1\\]\\*:");
    }

    #[test]
    fn resource_name_bounds() {
        assert_eq!(
            &*key("quorlock:", "Rechnung/ä 料金\n\0").unwrap(),
            "quorlock:Rechnung/ä 料金\n\0"
        );
        assert_eq!(key("", "").unwrap_err(), ConfigError::EmptyResource);
        assert!(key("p", &"x".repeat(MAX_RESOURCE_BYTES)).is_ok());
        let long = key("p", &"é".repeat(MAX_RESOURCE_BYTES / 2 + 1)).unwrap_err();
        assert_eq!(
            long,
            ConfigError::LongResource {
                bytes: MAX_RESOURCE_BYTES + 2
            }
        );
        assert!(
            long.to_string().contains("1026") && long.to_string().contains("1024"),
            "{long}"
        );
        let reserved = key("quorlock:", "job#fence").unwrap_err();
        assert!(matches!(reserved, ConfigError::ReservedName { .. }));
        assert!(reserved.to_string().contains("#fence"), "{reserved}");
        assert!(check_prefix(&"x".repeat(MAX_PREFIX_BYTES + 1)).is_err());
    }
}
