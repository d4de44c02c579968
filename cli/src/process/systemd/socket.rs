//! The socket to which the command sends its notifications.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{env, io};

use tempfile::TempDir;
use tokio::net::UnixDatagram;

/// The longest notification that systemd accepts.
const MAX_MESSAGE_BYTES: usize = 4_096;

/// A socket in a directory of its own. Dropping it removes both.
#[derive(Debug)]
pub(super) struct Socket {
    datagrams: UnixDatagram,
    path: PathBuf,
    _folder: TempDir,
    /// `systemd-tmpfiles` does not clean a directory that is locked.
    _folder_lock: File,
}

/// A message from one of the command's processes.
pub(super) struct Notification {
    pub(super) text: String,
    /// The sender's pid, if the system reports it.
    pub(super) sender: Option<u32>,
}

impl Socket {
    /// Creates the socket in the temporary directory, or else in a directory that `ProtectSystem=strict` leaves writable.
    pub(super) fn bind() -> io::Result<Socket> {
        Socket::bind_in(&env::temp_dir()).or_else(|error| {
            let of_unit = env::var_os("RUNTIME_DIRECTORY").unwrap_or_default();
            env::split_paths(&of_unit)
                .filter(|parent| parent.is_absolute())
                .chain([PathBuf::from("/dev/shm")])
                .find_map(|parent| Socket::bind_in(&parent).ok())
                .ok_or(error)
        })
    }

    /// A service may change its user, so the socket is open to every process that knows its secret name.
    fn bind_in(parent: &Path) -> io::Result<Socket> {
        let folder = tempfile::Builder::new()
            .prefix("quorlock-")
            .permissions(Permissions::from_mode(0o700))
            .tempdir_in(parent)?;
        let folder_lock = File::open(&folder)?;
        folder_lock.lock_shared()?;
        // The system lists the name under which a socket was bound, so the secret name is a later one.
        let listed = folder.path().join("notify");
        let datagrams = UnixDatagram::bind(&listed)?;
        #[cfg(target_os = "linux")]
        rustix::net::sockopt::set_socket_passcred(&datagrams, true)?;
        let random = getrandom::u64()?;
        let path = folder.path().join(format!("{random:x}"));
        fs::rename(&listed, &path)?;
        fs::set_permissions(&path, Permissions::from_mode(0o666))?;
        fs::set_permissions(&folder, Permissions::from_mode(0o711))?;
        Ok(Socket {
            datagrams,
            path,
            _folder: folder,
            _folder_lock: folder_lock,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Waits for the next notification. Cancel safe.
    pub(super) async fn receive(&self) -> io::Result<Notification> {
        let mut bytes = [0; MAX_MESSAGE_BYTES];
        let (length, sender) = self.read(&mut bytes).await?;
        let text = String::from_utf8_lossy(&bytes[..length]).into_owned();
        Ok(Notification { text, sender })
    }

    #[cfg(target_os = "linux")]
    async fn read(&self, bytes: &mut [u8]) -> io::Result<(usize, Option<u32>)> {
        use std::io::IoSliceMut;
        use std::mem::MaybeUninit;

        use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
        use tokio::io::Interest;

        let read = || {
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmCredentials(1))];
            let mut control = RecvAncillaryBuffer::new(&mut space);
            let buffers = &mut [IoSliceMut::new(bytes)];
            let received = recvmsg(&self.datagrams, buffers, &mut control, RecvFlags::CMSG_CLOEXEC)?;
            let sender = control.drain().find_map(|message| match message {
                RecvAncillaryMessage::ScmCredentials(sender) => Some(sender.pid.as_raw_pid().unsigned_abs()),
                _ => None,
            });
            Ok((received.bytes, sender))
        };
        self.datagrams.async_io(Interest::READABLE, read).await
    }

    #[cfg(not(target_os = "linux"))]
    async fn read(&self, bytes: &mut [u8]) -> io::Result<(usize, Option<u32>)> {
        Ok((self.datagrams.recv(bytes).await?, None))
    }
}
