package autostart

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"
	"unicode/utf16"
	"unsafe"

	"golang.org/x/sys/windows"
	"golang.org/x/sys/windows/svc"
	"golang.org/x/sys/windows/svc/mgr"

	"tandem/internal/platform"
)

// Manager names what runs services on this system.
const Manager = "scm"

// Places returns the directories of all programs, of their data, and of the users' profiles.
func (Control) Places() (programs, data, users string, err error) {
	programs, err1 := windows.KnownFolderPath(windows.FOLDERID_ProgramFiles, 0)
	data, err2 := windows.KnownFolderPath(windows.FOLDERID_ProgramData, 0)
	users, err3 := windows.KnownFolderPath(windows.FOLDERID_UserProfiles, 0)
	return programs, data, users, errors.Join(err1, err2, err3)
}

// Allowed fails with fs.ErrPermission unless this process may change services.
func (Control) Allowed() error {
	m, err := mgr.Connect()
	if err != nil {
		return err
	}
	return m.Disconnect()
}

// serviceDescriptor admits the system, administrators and the service. An owner may change the
// list, so that is the group of administrators.
func serviceDescriptor(writable bool) (*windows.SECURITY_DESCRIPTOR, error) {
	rights := "FRFX"
	if writable {
		rights = "FA"
	}
	return windows.SecurityDescriptorFromString(fmt.Sprintf("O:BAD:P(A;OICI;FA;;;SY)(A;OICI;FA;;;BA)(A;OICI;%s;;;%s)", rights, platform.ServiceSID()))
}

// Share restricts a file or directory to administrators and the service.
func (Control) Share(path string, writable bool) error {
	descriptor, err := serviceDescriptor(writable)
	if err != nil {
		return err
	}
	owner, _, ownerErr := descriptor.Owner()
	list, _, listErr := descriptor.DACL()
	if err = errors.Join(ownerErr, listErr); err == nil {
		const parts = windows.OWNER_SECURITY_INFORMATION | windows.DACL_SECURITY_INFORMATION | windows.PROTECTED_DACL_SECURITY_INFORMATION
		err = windows.SetNamedSecurityInfo(path, windows.SE_FILE_OBJECT, parts, owner, nil, list, nil)
	}
	if err != nil {
		return &fs.PathError{Op: "set the access control list of", Path: path, Err: err}
	}
	return nil
}

// MakeDir makes a directory that is restricted like Share from its first moment. Every user may
// create directories in ProgramData, so one that exists must belong to somebody trusted.
func (c Control) MakeDir(dir string, writable bool) error {
	descriptor, err1 := serviceDescriptor(writable)
	name, err2 := windows.UTF16PtrFromString(dir)
	if err := errors.Join(err1, err2, os.MkdirAll(filepath.Dir(dir), 0o755)); err != nil {
		return err
	}
	err := windows.CreateDirectory(name, &windows.SecurityAttributes{Length: uint32(unsafe.Sizeof(windows.SecurityAttributes{})), SecurityDescriptor: descriptor})
	if err == nil {
		return nil
	} else if !errors.Is(err, windows.ERROR_ALREADY_EXISTS) {
		return &fs.PathError{Op: "mkdir", Path: dir, Err: err}
	}
	if info, err := os.Lstat(dir); err != nil || info.Mode().Type() != fs.ModeDir || !trustedOwner(dir) {
		return fmt.Errorf("%s belongs to another user, or is not a plain directory; remove it", dir)
	}
	return c.Share(dir, writable)
}

func trustedOwner(path string) bool {
	descriptor, err := windows.GetNamedSecurityInfo(path, windows.SE_FILE_OBJECT, windows.OWNER_SECURITY_INFORMATION)
	if err != nil {
		return false
	}
	owner, _, ownerErr := descriptor.Owner()
	user, userErr := windows.GetCurrentProcessToken().GetTokenUser()
	return ownerErr == nil && userErr == nil && owner != nil && (owner.Equals(user.User.Sid) || owner.String() == platform.ServiceSID() ||
		owner.IsWellKnown(windows.WinBuiltinAdministratorsSid) || owner.IsWellKnown(windows.WinLocalSystemSid))
}

// withService asks only for the given rights, so that a query needs no elevation.
func withService(rights uint32, use func(*mgr.Service) error) error {
	manager, err := windows.OpenSCManager(nil, nil, windows.SC_MANAGER_CONNECT)
	if err != nil {
		return err
	}
	defer windows.CloseServiceHandle(manager)
	h, err := windows.OpenService(manager, windows.StringToUTF16Ptr(Name), rights)
	if err != nil {
		return err
	}
	defer windows.CloseServiceHandle(h)
	return use(&mgr.Service{Name: Name, Handle: h})
}

// Register creates or updates the service: it starts at boot, and again after a failure.
func (Control) Register(argv []string) error {
	m, err := mgr.Connect()
	if err != nil {
		return err
	}
	defer m.Disconnect()
	config := mgr.Config{ServiceType: windows.SERVICE_WIN32_OWN_PROCESS, StartType: mgr.StartAutomatic, ErrorControl: mgr.ErrorNormal,
		DisplayName: Name, ServiceStartName: `NT SERVICE\` + Name}
	if s, err := m.CreateService(Name, argv[0], config, argv[1:]...); err == nil {
		s.Close()
	} else if !errors.Is(err, windows.ERROR_SERVICE_EXISTS) {
		return err
	}
	return withService(windows.SERVICE_ALL_ACCESS, func(s *mgr.Service) error {
		text := windows.StringToUTF16Ptr
		err := windows.ChangeServiceConfig(s.Handle, config.ServiceType, config.StartType, config.ErrorControl,
			text(windows.ComposeCommandLine(argv)), nil, nil, nil, text(config.ServiceStartName), nil, nil)
		return errors.Join(err, setServiceOptions(s))
	})
}

func setServiceOptions(s *mgr.Service) error {
	description := windows.SERVICE_DESCRIPTION{Description: windows.StringToUTF16Ptr("One LLM server made of the machines you own")}
	shutdownMs := uint32(120_000) // for running requests and the prefix cache
	// A service also gets SeImpersonatePrivilege by default, which is enough to become the system.
	privileges := &utf16.Encode([]rune("SeChangeNotifyPrivilege\x00SeCreateGlobalPrivilege\x00\x00"))[0]
	restart := func(delay time.Duration) mgr.RecoveryAction {
		return mgr.RecoveryAction{Type: mgr.ServiceRestart, Delay: delay}
	}
	for _, err := range []error{
		windows.ChangeServiceConfig2(s.Handle, windows.SERVICE_CONFIG_DESCRIPTION, (*byte)(unsafe.Pointer(&description))),
		windows.ChangeServiceConfig2(s.Handle, windows.SERVICE_CONFIG_PRESHUTDOWN_INFO, (*byte)(unsafe.Pointer(&shutdownMs))),
		windows.ChangeServiceConfig2(s.Handle, windows.SERVICE_CONFIG_REQUIRED_PRIVILEGES_INFO, (*byte)(unsafe.Pointer(&privileges))),
		s.SetRecoveryActions([]mgr.RecoveryAction{restart(2 * time.Second), restart(10 * time.Second), restart(time.Minute)}, 3600), // the last one repeats
		s.SetRecoveryActionsOnNonCrashFailures(true),
	} {
		if err != nil && !errors.Is(err, windows.ERROR_INVALID_LEVEL) { // Wine lacks some options
			return err
		}
	}
	return nil
}

// Start returns once the service's process has connected to the manager.
func (Control) Start() error {
	return withService(windows.SERVICE_START, func(s *mgr.Service) error { return s.Start() })
}

// Stop asks a running service to stop, and does not wait.
func (Control) Stop() error {
	return withService(windows.SERVICE_STOP, func(s *mgr.Service) error {
		_, err := s.Control(svc.Stop)
		if errors.Is(err, windows.ERROR_SERVICE_NOT_ACTIVE) || errors.Is(err, windows.ERROR_SERVICE_CANNOT_ACCEPT_CTRL) {
			return nil
		}
		return err
	})
}

// Remove deletes the service.
func (Control) Remove() error { return withService(windows.DELETE, (*mgr.Service).Delete) }

// Query needs no elevation.
func (Control) Query() (state State, err error) {
	err = withService(windows.SERVICE_QUERY_STATUS|windows.SERVICE_QUERY_CONFIG, func(s *mgr.Service) error {
		status, err := s.Query()
		var buffer [1024]uint64 // QueryServiceConfig needs up to 8 KiB
		var needed uint32
		config := (*windows.QUERY_SERVICE_CONFIG)(unsafe.Pointer(&buffer))
		err = errors.Join(err, windows.QueryServiceConfig(s.Handle, config, uint32(unsafe.Sizeof(buffer)), &needed))
		state = State{Installed: true, AtBoot: config.StartType == mgr.StartAutomatic, State: "running", PID: int(status.ProcessId)}
		if argv, _ := windows.DecomposeCommandLine(windows.UTF16PtrToString(config.BinaryPathName)); len(argv) > 0 {
			state.Program = argv[0]
		}
		switch status.State {
		case svc.Stopped:
			state.State, state.PID = "stopped", 0
		case svc.StartPending:
			state.State = "starting"
		case svc.StopPending:
			state.State = "stopping"
		}
		return err
	})
	if errors.Is(err, windows.ERROR_SERVICE_DOES_NOT_EXIST) {
		return State{}, nil
	}
	return state, err
}

func runService(ctx context.Context, work func(context.Context) error) error {
	err := svc.Run(Name, serviceHandler{ctx, work})
	if errors.Is(err, windows.ERROR_FAILED_SERVICE_CONTROLLER_CONNECT) {
		return errors.New("only the service control manager runs this command; use `tandem service install` or `tandem serve`")
	}
	return err
}

type serviceHandler struct {
	ctx  context.Context
	work func(context.Context) error
}

// stopProgress is how often a stopping service tells the manager that it is still at work.
const stopProgress = time.Second

// Execute reports the service as running at once, so that a slow start does not delay the boot.
func (h serviceHandler) Execute(_ []string, requests <-chan svc.ChangeRequest, report chan<- svc.Status) (own bool, code uint32) {
	// Go turns the console event of a user's logoff into SIGTERM, which must not stop a service.
	ctx, stop := context.WithCancel(context.WithoutCancel(h.ctx))
	defer stop()
	status := svc.Status{State: svc.Running, Accepts: svc.AcceptStop | svc.AcceptPreShutdown}
	report <- status
	done := make(chan error)
	go func() { done <- h.work(ctx) }()
	var progress <-chan time.Time
	for {
		select {
		case err := <-done:
			if err != nil && ctx.Err() == nil { // a stop that fails must not restart the service
				return true, 1
			}
			return false, 0
		case <-progress:
			status.CheckPoint++
		case r := <-requests:
			if (r.Cmd == svc.Stop || r.Cmd == svc.PreShutdown) && ctx.Err() == nil {
				stop()
				status, progress = svc.Status{State: svc.StopPending, CheckPoint: 1, WaitHint: 30_000}, time.Tick(stopProgress)
			}
		}
		report <- status
	}
}
