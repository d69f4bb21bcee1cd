//! Access control lists: the Windows equivalent of modes 0600 and 0700.
//!
//! A private file, directory or pipe is accessible to the system, administrators and the service, so an administrator
//! can restore a backup into the service's directory. It is also accessible to this process's user, unless the process
//! is elevated: that user's ordinary processes must not get what only an administrator may have.
//!
//! The service shares its account with other services. Only its own SID, a group in its token, gets access and owns files.

use std::ffi::c_void;
use std::os::windows::io::{AsRawHandle as _, OwnedHandle};
use std::path::Path;
use std::{io, ptr};

use windows_sys::Win32::Foundation::LocalFree;
use windows_sys::Win32::Security::Authorization::{
    ConvertSidToStringSidW, ConvertStringSecurityDescriptorToSecurityDescriptorW, ConvertStringSidToSidW,
    GetNamedSecurityInfoW, SDDL_REVISION_1, SE_FILE_OBJECT, SetNamedSecurityInfoW,
};
use windows_sys::Win32::Security::{
    ACCESS_ALLOWED_ACE, ACE_HEADER, ACL, CheckTokenMembership, DACL_SECURITY_INFORMATION, GetAce,
    GetSecurityDescriptorDacl, GetTokenInformation, OWNER_SECURITY_INFORMATION,
    PROTECTED_DACL_SECURITY_INFORMATION, PSID, SECURITY_ATTRIBUTES, SetTokenInformation, TOKEN_ACCESS_MASK,
    TOKEN_ADJUST_DEFAULT, TOKEN_INFORMATION_CLASS, TOKEN_OWNER, TOKEN_QUERY, TokenElevation, TokenOwner,
    TokenUser,
};
use windows_sys::Win32::System::SystemServices::ACCESS_ALLOWED_ACE_TYPE;
use windows_sys::Win32::System::Threading::{GetCurrentProcess, OpenProcessToken};

use super::ffi::{self, check, check_code, size_u32, wide};

const EVERYONE_SID: &str = "S-1-1-0";
const SYSTEM_SID: &str = "S-1-5-18";
const ADMINISTRATORS_SID: &str = "S-1-5-32-544";
/// `NT SERVICE\Quire`. It is a hash of the service's name (`sc.exe showsid Quire`), and so the same on every machine.
const SERVICE_SID: &str = "S-1-5-80-1318325087-1809919844-2135219013-3212628451-2872414430";
/// CREATOR OWNER and OWNER RIGHTS, which stand for a file's owner.
const OWNER_PLACEHOLDERS: [&str; 2] = ["S-1-3-0", "S-1-3-4"];

/// Memory that the system allocated for a result. Dropping it frees the memory.
struct LocalMemory(*mut c_void);

impl Drop for LocalMemory {
    fn drop(&mut self) {
        // SAFETY: the pointer is null or from `LocalAlloc`.
        unsafe { LocalFree(self.0) };
    }
}

/// A security descriptor that inherits nothing, and that the contents of a directory inherit.
pub(super) struct PrivateAccess(LocalMemory);

impl PrivateAccess {
    /// Full access for the accounts that may use a private file.
    pub(super) fn new() -> io::Result<PrivateAccess> {
        PrivateAccess::build("FA", !is_elevated())
    }

    /// Like [`PrivateAccess::new`], but the service may only read and execute.
    pub(super) fn read_only_for_service() -> io::Result<PrivateAccess> {
        PrivateAccess::build("FRFX", !is_elevated())
    }

    /// Like [`PrivateAccess::new`], but always includes the user's ordinary processes, such as the browser.
    pub(super) fn with_user() -> io::Result<PrivateAccess> {
        PrivateAccess::build("FA", true)
    }

    fn build(service_rights: &str, with_user: bool) -> io::Result<PrivateAccess> {
        // SDDL: `D:P` blocks inherited entries. Each `(A;OICI;RIGHTS;;;ACCOUNT)` allows access, also to files and folders
        // below. `FA` is full access, `SY` the system, and `BA` the administrators.
        let mut sddl =
            format!("D:P(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICI;{service_rights};;;{SERVICE_SID})");
        if with_user && !is_service() {
            sddl.push_str(&format!("(A;OICI;FA;;;{})", current_user()?));
        }

        let sddl = wide(sddl);
        let mut descriptor = LocalMemory(ptr::null_mut());
        // SAFETY: `sddl` is a terminated string.
        check(unsafe {
            ConvertStringSecurityDescriptorToSecurityDescriptorW(
                sddl.as_ptr(),
                SDDL_REVISION_1,
                &raw mut descriptor.0,
                ptr::null_mut(),
            )
        })?;
        Ok(PrivateAccess(descriptor))
    }

    /// The attributes for a call that creates an object. They point into `self`, and must not outlive it.
    pub(super) fn attributes(&self) -> SECURITY_ATTRIBUTES {
        SECURITY_ATTRIBUTES {
            nLength: size_u32::<SECURITY_ATTRIBUTES>(),
            lpSecurityDescriptor: self.0.0,
            bInheritHandle: 0,
        }
    }

    /// Replaces the access list of an existing file or directory, and what its contents inherit.
    pub(super) fn apply(&self, path: &Path) -> io::Result<()> {
        let path = wide(path);
        let what = DACL_SECURITY_INFORMATION | PROTECTED_DACL_SECURITY_INFORMATION;
        let mut list = ptr::null_mut();
        let mut present = 0;
        let mut defaulted = 0;

        // SAFETY: the list points into the descriptor, which outlives both calls.
        unsafe {
            check(GetSecurityDescriptorDacl(self.0.0, &raw mut present, &raw mut list, &raw mut defaulted))?;
            let unchanged = ptr::null_mut();
            check_code(SetNamedSecurityInfoW(
                path.as_ptr(),
                SE_FILE_OBJECT,
                what,
                unchanged,
                unchanged,
                list,
                ptr::null(),
            ))
        }
    }
}

/// Who owns a file or directory, and who has access, as SIDs.
pub(super) struct FileAccess {
    pub(super) owner: String,
    /// The accounts that have access, but would not have it to a private file.
    pub(super) others: Vec<String>,
}

impl FileAccess {
    pub(super) fn of(path: &Path) -> io::Result<FileAccess> {
        let path = wide(path);
        let what = OWNER_SECURITY_INFORMATION | DACL_SECURITY_INFORMATION;
        let mut descriptor = LocalMemory(ptr::null_mut());
        let mut owner_sid: PSID = ptr::null_mut();
        let mut list: *mut ACL = ptr::null_mut();

        // SAFETY: `path` is a terminated string, and the other pointers are null or point to locals.
        check_code(unsafe {
            let no_group = ptr::null_mut();
            let no_audit_list = ptr::null_mut();
            GetNamedSecurityInfoW(
                path.as_ptr(),
                SE_FILE_OBJECT,
                what,
                &raw mut owner_sid,
                no_group,
                &raw mut list,
                no_audit_list,
                &raw mut descriptor.0,
            )
        })?;

        // SAFETY: the list is null or points into `descriptor`, which lives until this function returns.
        let mut others = unsafe { allowed_sids(list) }?;
        // SAFETY: the owner points into `descriptor`, too.
        let owner = if owner_sid.is_null() { String::new() } else { unsafe { sid_text(owner_sid)? } };

        others.retain(|sid| !is_trusted(sid) && *sid != owner && !OWNER_PLACEHOLDERS.contains(&sid.as_str()));
        others.sort();
        others.dedup();
        Ok(FileAccess { owner, others })
    }
}

/// The SIDs to which an access list grants anything.
///
/// # Safety
/// `list` is null, or points to an access list that stays valid during the call.
unsafe fn allowed_sids(list: *mut ACL) -> io::Result<Vec<String>> {
    // Without a list, as on FAT, everyone has access.
    if list.is_null() {
        return Ok(vec![EVERYONE_SID.to_owned()]);
    }

    let mut allowed = Vec::new();
    // SAFETY: the caller guarantees the list, and each entry points into it.
    unsafe {
        for index in 0..(*list).AceCount {
            let mut entry = ptr::null_mut();
            check(GetAce(list, index.into(), &raw mut entry))?;
            if u32::from((*entry.cast::<ACE_HEADER>()).AceType) == ACCESS_ALLOWED_ACE_TYPE {
                allowed.push(sid_text((&raw mut (*entry.cast::<ACCESS_ALLOWED_ACE>()).SidStart).cast())?);
            }
        }
    }
    Ok(allowed)
}

/// Whether this account may have access to a private file.
pub(super) fn is_trusted(sid: &str) -> bool {
    [SYSTEM_SID, ADMINISTRATORS_SID, SERVICE_SID].contains(&sid)
        || !is_service() && current_user().is_ok_and(|user| user == sid)
}

/// # Safety
/// `sid` points to a SID.
unsafe fn sid_text(sid: PSID) -> io::Result<String> {
    let mut text = LocalMemory(ptr::null_mut());
    // SAFETY: on success, the call stores a terminated string in `text`.
    unsafe {
        check(ConvertSidToStringSidW(sid, (&raw mut text.0).cast()))?;
        Ok(ffi::text(text.0.cast()))
    }
}

fn open_token(access: TOKEN_ACCESS_MASK) -> io::Result<OwnedHandle> {
    let mut token = ptr::null_mut();
    // SAFETY: on success, the call stores a new handle in `token`.
    unsafe {
        check(OpenProcessToken(GetCurrentProcess(), access, &raw mut token))?;
        ffi::own(token)
    }
}

/// Reads a part of this process's token into `buffer`.
fn read_token<T>(class: TOKEN_INFORMATION_CLASS, buffer: &mut T) -> io::Result<()> {
    let token = open_token(TOKEN_QUERY)?;
    let mut written = 0;

    // SAFETY: the size passed is the buffer's, and the callers' types are plain numbers and pointers.
    unsafe {
        let buffer = ptr::from_mut(buffer).cast();
        check(GetTokenInformation(token.as_raw_handle(), class, buffer, size_u32::<T>(), &raw mut written))
    }
}

/// The SID of this process's user.
fn current_user() -> io::Result<String> {
    // `TOKEN_USER` begins with a pointer to the SID, which follows it and has at most 68 bytes.
    let mut buffer: [PSID; 16] = [ptr::null_mut(); 16];
    read_token(TokenUser, &mut buffer)?;

    // SAFETY: the pointer points into the buffer, which has not moved.
    unsafe { sid_text(buffer[0]) }
}

fn service_sid() -> io::Result<LocalMemory> {
    let text = wide(SERVICE_SID);
    let mut sid = LocalMemory(ptr::null_mut());
    // SAFETY: `text` is a terminated string.
    check(unsafe { ConvertStringSidToSidW(text.as_ptr(), &raw mut sid.0) })?;
    Ok(sid)
}

/// Whether this process is the service or was started by it, under any account.
pub(super) fn is_service() -> bool {
    let Ok(sid) = service_sid() else { return false };
    let mut is_member = 0;
    // SAFETY: the SID outlives the call. Without a token, the call takes this thread's.
    let checked = check(unsafe { CheckTokenMembership(ptr::null_mut(), sid.0, &raw mut is_member) });
    checked.is_ok() && is_member != 0
}

/// Makes the service's SID the owner of all that this process creates. An owner may change the access list, and the
/// account's other services must not.
pub(super) fn create_as_service() -> io::Result<()> {
    let sid = service_sid()?;
    let owner = TOKEN_OWNER { Owner: sid.0 };
    let token = open_token(TOKEN_ADJUST_DEFAULT)?;

    // SAFETY: the size passed is that of `owner`, whose SID outlives the call.
    check(unsafe {
        SetTokenInformation(
            token.as_raw_handle(),
            TokenOwner,
            (&raw const owner).cast(),
            size_u32::<TOKEN_OWNER>(),
        )
    })
}

/// Whether this process has an administrator's rights. The service has none, though its token may count as elevated.
pub(super) fn is_elevated() -> bool {
    let mut elevated = 0_u32;
    read_token(TokenElevation, &mut elevated).is_ok() && elevated != 0 && !is_service()
}
