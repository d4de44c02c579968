//! The methods of [`Redlock`] that create a request: for a lock, for a permit, or for several locks.

use super::Redlock;
use super::request::{LockRequest, One, Several};

/// # Taking locks
impl Redlock {
    /// Returns a request to lock `resource`: any UTF-8 text of 1 to [`MAX_RESOURCE_BYTES`](crate::MAX_RESOURCE_BYTES) bytes.
    ///
    /// Nothing is sent before the request is awaited, or before [`acquire`](LockRequest::acquire), [`try_acquire`](LockRequest::try_acquire) or
    /// [`run`](LockRequest::run).
    #[track_caller]
    pub fn lock(&self, resource: impl AsRef<str>) -> LockRequest {
        LockRequest::new(self.inner.clone(), One(resource.as_ref().into()))
    }

    /// Returns a request for one of the `permits` of a semaphore: 1 to [`MAX_PERMITS`](crate::MAX_PERMITS). A permit is a lease like
    /// any other, with a [number](crate::LeaseHandle::permit) that no other holder has.
    /// The numbers are granted in any order.
    ///
    /// ```no_run
    /// # async fn example(redlock: quorlock::Redlock) -> Result<(), quorlock::RunError> {
    /// redlock.semaphore("exports", 8).run(async |lease| println!("exporting in slot {:?}", lease.permit())).await
    /// # }
    /// ```
    ///
    /// # Limits
    /// Give all clients the same limit. Otherwise the largest limit applies, and a client that sees a different limit logs a
    /// warning. So a limit can change during a rolling update. While a name is held as a semaphore, a lock on it fails with
    /// [`OtherKind`](crate::AcquireError::OtherKind), and the reverse.
    ///
    /// The oldest calls go first, so a single request waits behind a batch that any client has queued earlier.
    /// Give urgent requests a [`head_start`](LockRequest::head_start).
    ///
    /// Take one permit at a time: tasks that each hold a permit and wait for a second one can deadlock.
    ///
    /// Each permit has one holder, under the same [assumptions](crate::docs::guarantees#the-assumptions) as a lock. Tokens rise
    /// across all leases of a name, but two permits that may be held together can have equal tokens.
    ///
    /// A permit is in use for its hold and one round trip to the nodes, so allow for both when you choose the limit. A node
    /// that is out of memory does not renew a permit, and does not release one while other permits are held.
    #[track_caller]
    pub fn semaphore(&self, name: impl AsRef<str>, permits: usize) -> LockRequest {
        let mut request = self.lock(name);
        request.options.permits = Some(permits);
        request
    }

    /// Returns a request to lock 1 to [`MAX_RESOURCES`](crate::MAX_RESOURCES) resources, all or none. Their order does not matter,
    /// and duplicates count once. Each is the same lock that [`lock`](Self::lock) takes.
    ///
    /// The [promises](crate::docs::guarantees#the-promises) of a lock hold for each resource. The request does not deadlock,
    /// unless the caller holds other locks. While the request waits, it may hold some of its resources.
    /// So it can time out beside a task that nests the same locks in another order.
    ///
    /// On a cluster with [partitions](crate::docs::reference::deployments#partitions), a single or last attempt locks one partition after
    /// another, so the first resources are held for longer. One more round trip follows if their leases must be renewed, for a long
    /// [`min_hold`](LockRequest::min_hold) or without the watchdog. To avoid both, give all names the same hash tag.
    ///
    /// ```no_run
    /// # async fn example(redlock: quorlock::Redlock) -> Result<(), quorlock::RunError> {
    /// redlock.lock_all(["account:1", "account:2"]).run(|lease| async move {
    ///     println!("writes to account 1 carry the token {:?}", lease.fencing_token("account:1"));
    /// }).await
    /// # }
    /// ```
    #[track_caller]
    pub fn lock_all(&self, resources: impl IntoIterator<Item: AsRef<str>>) -> LockRequest<Several> {
        let names = resources.into_iter().map(|name| name.as_ref().into());
        LockRequest::new(self.inner.clone(), Several(names.collect()))
    }
}
