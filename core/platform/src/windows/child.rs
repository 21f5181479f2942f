//! Runs a command that must not outlive this process. This process joins a job that Windows ends when its last handle
//! closes. So the command and its children are in the job from their start, and end even if this process is killed.

use std::io;
use std::os::windows::io::{AsRawHandle, FromRawHandle, OwnedHandle};
use std::process::{Child, Command, ExitStatus};
use std::ptr::null;
use std::time::Duration;

use tokio::signal::windows::{CtrlBreak, CtrlC, ctrl_break, ctrl_c};
use windows_sys::Win32::System::JobObjects::{
    AssignProcessToJobObject, CreateJobObjectW, JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE,
    JOBOBJECT_EXTENDED_LIMIT_INFORMATION, JobObjectExtendedLimitInformation,
    SetInformationJobObject,
};
use windows_sys::Win32::System::Threading::GetCurrentProcess;

use super::check;

/// Pause between two looks at the command.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Supervises one command.
pub struct Supervisor {
    /// Never closed, because that would end this process, too.
    job: &'static OwnedHandle,
    /// The console sends these events to the command as well. They must not end this process alone.
    _ignored: (CtrlC, CtrlBreak),
}

impl Supervisor {
    /// Prepares for a command. Windows cannot ask a process to end, so there is no grace period.
    pub fn new(_grace: Duration) -> io::Result<Self> {
        // SAFETY: both arguments are optional.
        let job = unsafe { CreateJobObjectW(null(), null()) };
        if job.is_null() {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the call has opened this handle for us.
        let job = unsafe { OwnedHandle::from_raw_handle(job) };
        let supervisor = Self {
            job: Box::leak(Box::new(job)),
            _ignored: (ctrl_c()?, ctrl_break()?),
        };
        supervisor.limit(JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE)?;
        let job = supervisor.job.as_raw_handle();
        // SAFETY: both handles are valid.
        check(unsafe { AssignProcessToJobObject(job, GetCurrentProcess()) })?;
        Ok(supervisor)
    }

    fn limit(&self, flags: u32) -> io::Result<()> {
        let mut limits = JOBOBJECT_EXTENDED_LIMIT_INFORMATION::default();
        limits.BasicLimitInformation.LimitFlags = flags;
        let bytes = u32::try_from(size_of_val(&limits)).map_err(io::Error::other)?;
        // SAFETY: the structure has the type and the size that the call expects.
        check(unsafe {
            SetInformationJobObject(
                self.job.as_raw_handle(),
                JobObjectExtendedLimitInformation,
                (&raw const limits).cast(),
                bytes,
            )
        })
    }

    /// Starts the command.
    pub fn spawn(&self, command: &mut Command) -> io::Result<Child> {
        command.spawn()
    }

    /// Does nothing: the command is in the job already.
    pub fn watch(&mut self, _child: &Child) -> io::Result<()> {
        Ok(())
    }

    /// Returns when the command may have ended.
    #[expect(clippy::disallowed_methods, reason = "processes run in real time")]
    pub async fn wait(&mut self, _child: &Child) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }

    /// Kills the command. Its children end with this process.
    pub fn terminate(&mut self, child: &mut Child) -> io::Result<()> {
        child.kill()
    }

    /// Leaves the children of a command alone that has ended by itself.
    pub fn dismiss(self) -> io::Result<()> {
        self.limit(0)
    }
}

/// The exit code of a command.
#[must_use]
pub fn exit_code(status: ExitStatus) -> Option<i32> {
    status.code()
}
