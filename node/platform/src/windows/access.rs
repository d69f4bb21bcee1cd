//! Access control lists: what modes 0600 and 0700 are on Linux.
//!
//! A private file, directory or pipe is open to the system, administrators and the service, so an administrator can restore a
//! backup into the service's directory. It is also open to this process's user, unless the process is elevated: that user's
//! ordinary processes must not get what only an administrator may have.

use std::ffi::c_void;
use std::os::windows::io::AsRawHandle as _;
use std::path::Path;
use std::{io, ptr};

use windows_sys::Win32::Foundation::LocalFree;
use windows_sys::Win32::Security::Authorization::{
    ConvertSidToStringSidW, ConvertStringSecurityDescriptorToSecurityDescriptorW, GetNamedSecurityInfoW,
    SDDL_REVISION_1, SE_FILE_OBJECT, SetNamedSecurityInfoW,
};
use windows_sys::Win32::Security::{
    ACCESS_ALLOWED_ACE, ACE_HEADER, DACL_SECURITY_INFORMATION, GetAce, GetSecurityDescriptorDacl,
    GetTokenInformation, OWNER_SECURITY_INFORMATION, PROTECTED_DACL_SECURITY_INFORMATION, PSID,
    SECURITY_ATTRIBUTES, TOKEN_INFORMATION_CLASS, TOKEN_QUERY, TokenElevation, TokenUser,
};
use windows_sys::Win32::System::SystemServices::ACCESS_ALLOWED_ACE_TYPE;
use windows_sys::Win32::System::Threading::{GetCurrentProcess, OpenProcessToken};

use super::ffi::{self, check, check_code, size_u32, wide};

const SYSTEM_SID: &str = "S-1-5-18";
const ADMINISTRATORS_SID: &str = "S-1-5-32-544";
/// `NT SERVICE\Quire`. It is a hash of the service's name (`sc.exe showsid Quire`), and so the same on every machine.
const SERVICE_SID: &str = "S-1-5-80-1318325087-1809919844-2135219013-3212628451-2872414430";
/// CREATOR OWNER and OWNER RIGHTS, which stand for a file's owner.
const OWNER_PLACEHOLDERS: [&str; 2] = ["S-1-3-0", "S-1-3-4"];

/// Memory that the system allocated for a result.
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
    /// Full access for the accounts of a private file.
    pub(super) fn new() -> io::Result<PrivateAccess> {
        PrivateAccess::build("FA", !is_elevated())
    }

    /// The service may only read.
    pub(super) fn read_only_for_service() -> io::Result<PrivateAccess> {
        PrivateAccess::build("FRFX", !is_elevated())
    }

    /// Also for the user's ordinary processes, such as the browser.
    pub(super) fn with_user() -> io::Result<PrivateAccess> {
        PrivateAccess::build("FA", true)
    }

    fn build(service_rights: &str, with_user: bool) -> io::Result<PrivateAccess> {
        let mut list =
            format!("D:P(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICI;{service_rights};;;{SERVICE_SID})");
        if with_user && !is_service() {
            list.push_str(&format!("(A;OICI;FA;;;{})", current_user()?));
        }
        let (list, mut descriptor) = (wide(list), LocalMemory(ptr::null_mut()));
        // SAFETY: the list is a terminated string.
        check(unsafe {
            let (out, size) = (&raw mut descriptor.0, ptr::null_mut());
            ConvertStringSecurityDescriptorToSecurityDescriptorW(list.as_ptr(), SDDL_REVISION_1, out, size)
        })?;
        Ok(PrivateAccess(descriptor))
    }

    /// For a call that creates an object. They are valid as long as `self`.
    pub(super) fn attributes(&self) -> SECURITY_ATTRIBUTES {
        SECURITY_ATTRIBUTES {
            nLength: size_u32::<SECURITY_ATTRIBUTES>(),
            lpSecurityDescriptor: self.0.0,
            bInheritHandle: 0,
        }
    }

    /// Replaces the access list of an existing file or directory, and what its contents inherit.
    pub(super) fn apply(&self, path: &Path) -> io::Result<()> {
        let (path, mut list, mut present, mut defaulted) = (wide(path), ptr::null_mut(), 0, 0);
        let what = DACL_SECURITY_INFORMATION | PROTECTED_DACL_SECURITY_INFORMATION;
        // SAFETY: the list points into the descriptor, which outlives both calls.
        unsafe {
            check(GetSecurityDescriptorDacl(self.0.0, &raw mut present, &raw mut list, &raw mut defaulted))?;
            let none = ptr::null_mut();
            check_code(SetNamedSecurityInfoW(
                path.as_ptr(),
                SE_FILE_OBJECT,
                what,
                none,
                none,
                list,
                ptr::null(),
            ))
        }
    }
}

/// Who owns a file or directory, and who has access, as SIDs.
pub(super) struct FileAccess {
    pub(super) owner: String,
    /// The accounts with access that a private file would not have.
    pub(super) others: Vec<String>,
}

impl FileAccess {
    pub(super) fn of(path: &Path) -> io::Result<FileAccess> {
        let (path, mut descriptor) = (wide(path), LocalMemory(ptr::null_mut()));
        let (mut owner, mut list) = (ptr::null_mut(), ptr::null_mut());
        let what = OWNER_SECURITY_INFORMATION | DACL_SECURITY_INFORMATION;
        let mut allowed = Vec::new();
        // SAFETY: the owner, the list and its entries point into the descriptor, which is freed last.
        let owner = unsafe {
            let (group, audit, out) = (ptr::null_mut(), ptr::null_mut(), &raw mut descriptor.0);
            check_code(GetNamedSecurityInfoW(
                path.as_ptr(),
                SE_FILE_OBJECT,
                what,
                &raw mut owner,
                group,
                &raw mut list,
                audit,
                out,
            ))?;
            // Without a list, as on FAT, everyone has access.
            allowed.extend(list.is_null().then(|| "S-1-1-0".to_owned()));
            for index in 0..list.as_ref().map_or(0, |list| list.AceCount) {
                let mut entry = ptr::null_mut();
                check(GetAce(list, index.into(), &raw mut entry))?;
                if u32::from((*entry.cast::<ACE_HEADER>()).AceType) == ACCESS_ALLOWED_ACE_TYPE {
                    allowed.push(sid_text((&raw mut (*entry.cast::<ACCESS_ALLOWED_ACE>()).SidStart).cast())?);
                }
            }
            if owner.is_null() { String::new() } else { sid_text(owner)? }
        };
        allowed
            .retain(|sid| !is_trusted(sid) && *sid != owner && !OWNER_PLACEHOLDERS.contains(&sid.as_str()));
        allowed.sort();
        allowed.dedup();
        Ok(FileAccess { owner, others: allowed })
    }
}

/// Whether this is an account to which a private file may be open.
pub(super) fn is_trusted(sid: &str) -> bool {
    [SYSTEM_SID, ADMINISTRATORS_SID, SERVICE_SID].contains(&sid)
        || current_user().is_ok_and(|user| user == sid)
}

/// # Safety
/// `sid` points to a SID.
unsafe fn sid_text(sid: PSID) -> io::Result<String> {
    let mut text = LocalMemory(ptr::null_mut());
    // SAFETY: the call leaves a terminated string.
    unsafe {
        check(ConvertSidToStringSidW(sid, (&raw mut text.0).cast()))?;
        Ok(ffi::text(text.0.cast()))
    }
}

/// Reads a part of this process's token into `buffer`.
fn read_token<T>(class: TOKEN_INFORMATION_CLASS, buffer: &mut T) -> io::Result<()> {
    let (mut token, mut written) = (ptr::null_mut(), 0);
    // SAFETY: the buffer has the size that is given, and the callers' types are plain numbers and pointers.
    unsafe {
        check(OpenProcessToken(GetCurrentProcess(), TOKEN_QUERY, &raw mut token))?;
        let token = ffi::own(token)?;
        let buffer = ptr::from_mut(buffer).cast();
        check(GetTokenInformation(token.as_raw_handle(), class, buffer, size_u32::<T>(), &raw mut written))
    }
}

/// The SID of this process's user.
fn current_user() -> io::Result<String> {
    // `TOKEN_USER` begins with a pointer to the SID, which follows it and has at most 68 bytes.
    let mut buffer: [PSID; 16] = [ptr::null_mut(); 16];
    read_token(TokenUser, &mut buffer)?;
    // SAFETY: the buffer has not moved.
    unsafe { sid_text(buffer[0]) }
}

pub(super) fn is_service() -> bool {
    current_user().is_ok_and(|user| user == SERVICE_SID)
}

/// Whether this process has an administrator's rights. The service has none, though its token may count as elevated.
pub(super) fn is_elevated() -> bool {
    let mut elevated = 0_u32;
    read_token(TokenElevation, &mut elevated).is_ok() && elevated != 0 && !is_service()
}
