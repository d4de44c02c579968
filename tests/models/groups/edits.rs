//! Weaker rules, each as a text in the lock script and its replacement.
//!
//! `tests/source/model_edits.rs` includes this file, and checks without the library that each edit still
//! applies. The script has no indentation and no comments here, and values in the place of the names from
//! `names.rs`. So an edit must quote none of those.

/// Defines a constant for each edit, and the list of all.
macro_rules! edits {
    ($($(#[$doc:meta])* $name:ident: $old:literal => $new:literal;)+) => {
        $($(#[$doc])* pub(super) const $name: (&str, &str) = ($old, $new);)+
        #[allow(dead_code, reason = "only the source check reads the list")]
        pub(super) const ALL: &[(&str, &str)] = &[$($name),+];
    };
}

edits! {
    NEWEST_ENTRY_SETS_THE_EXPIRY:
        "if expiries[index] > latest then latest = expiries[index] end"
        => "latest = tonumber(group.value:match('%d+$'))";
    RELEASE_DELETES_THE_KEY:
        "groups.remove_entry(group, request.token)"
        => "groups.remove_entry(group, request.token); group = groups.empty()";
    RENEWAL_LENGTHENS_NOTHING:
        "groups.set_expiry(group, request.token, choose, call.millis() + wanted)" => "";
    /// A reader or a reservation replaces a writer.
    SHARER_REPLACES_A_WRITER:
        "group = groups.read(key, holder) else"
        => "group = groups.read(key, holder) or groups.empty() else";
    /// Each node counts the permits, and does not tell them apart.
    PERMITS_ARE_ONLY_COUNTED:
        "if not has(group, ':' .. wanted .. '/') then"
        => "if select(2, refusal_by(group, '/')) >= limit + 0 then return (refusal_by(group, '/', 6)) else";
    RAISE_NEEDS_NO_ENTRY:
        "if refusal then return refusal end\nlocal raised" => "local raised";
    /// Only a request for the whole key advances the counter.
    SHARERS_DO_NOT_COUNT:
        "then step = 1 end" => "then step = 1 end step = request.is_shared and 0 or 1";
}
