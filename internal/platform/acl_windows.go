package platform

import (
	"crypto/sha1"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"unicode/utf16"
	"unsafe"

	"golang.org/x/sys/windows"
)

func currentUser() (*windows.SID, error) {
	user, err := windows.GetCurrentProcessToken().GetTokenUser()
	if err != nil {
		return nil, err
	}
	return user.User.Sid, nil
}

// privateDescriptor gives this user, the system and administrators full access, and inherits
// nothing. A directory passes that on to its entries.
func privateDescriptor(directory bool) (*windows.SECURITY_DESCRIPTOR, error) {
	user, err := currentUser()
	if err != nil {
		return nil, err
	}
	inheritance := ""
	if directory {
		inheritance = "OICI"
	}
	return windows.SecurityDescriptorFromString(fmt.Sprintf("D:P(A;%[1]s;FA;;;%[2]s)(A;%[1]s;FA;;;SY)(A;%[1]s;FA;;;BA)", inheritance, user))
}

func mkdirPrivate(dir string) error {
	dir = filepath.Clean(dir)
	if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) && filepath.Dir(dir) != dir {
		descriptor, err := privateDescriptor(true)
		if err = errors.Join(err, mkdirPrivate(filepath.Dir(dir))); err != nil {
			return err
		}
		if path, err := windows.UTF16PtrFromString(dir); err == nil {
			security := windows.SecurityAttributes{Length: uint32(unsafe.Sizeof(windows.SecurityAttributes{})), SecurityDescriptor: descriptor}
			_ = windows.CreateDirectory(path, &security) // MkdirAll reports what is in the way
		}
	}
	return os.MkdirAll(dir, 0o700)
}

// makePrivate leaves the entries of a directory as they are, unlike SetNamedSecurityInfo: models
// may be hard links to the user's own files.
func makePrivate(path string, info fs.FileInfo) error {
	descriptor, err := privateDescriptor(info.IsDir())
	if err != nil {
		return err
	}
	err = inspect(path, windows.WRITE_DAC|windows.READ_CONTROL, 0, func(h windows.Handle) error {
		return windows.SetKernelObjectSecurity(h, windows.DACL_SECURITY_INFORMATION|windows.PROTECTED_DACL_SECURITY_INFORMATION, descriptor)
	})
	if err != nil {
		return &fs.PathError{Op: "set the access control list of", Path: path, Err: err}
	}
	return nil
}

func isPrivate(path string, _ fs.FileInfo) bool {
	descriptor, err := windows.GetNamedSecurityInfo(path, windows.SE_FILE_OBJECT, windows.OWNER_SECURITY_INFORMATION|windows.DACL_SECURITY_INFORMATION)
	if err != nil {
		return false
	}
	owner, _, ownerErr := descriptor.Owner()
	list, _, listErr := descriptor.DACL()
	user, userErr := currentUser()
	if ownerErr != nil || listErr != nil || userErr != nil || list == nil { // without a list, everybody has access
		return false
	}
	for i := range uint32(list.AceCount) {
		var entry *windows.ACCESS_ALLOWED_ACE
		if windows.GetAce(list, i, &entry) != nil {
			return false
		}
		sid := (*windows.SID)(unsafe.Pointer(&entry.SidStart))
		trusted := sid.Equals(user) || owner != nil && sid.Equals(owner) || sid.IsWellKnown(windows.WinLocalSystemSid) ||
			sid.IsWellKnown(windows.WinBuiltinAdministratorsSid) || sid.IsWellKnown(windows.WinCreatorOwnerSid) ||
			sid.String() == ServiceSID() // or an administrator's command would lock the service out of its data
		if entry.Header.AceType == windows.ACCESS_ALLOWED_ACE_TYPE && !trusted {
			return false
		}
	}
	return true
}

// ServiceSID identifies the virtual account of tandem's service, also before the service exists.
func ServiceSID() string { return serviceSID(ServiceName) }

func serviceSID(name string) string {
	text, _ := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune(strings.ToUpper(name)))) // the size is fixed
	sum, sid := sha1.Sum(text), "S-1-5-80"
	for i := 0; i < len(sum); i += 4 {
		sid += fmt.Sprint("-", binary.LittleEndian.Uint32(sum[i:]))
	}
	return sid
}
