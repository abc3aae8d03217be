package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"

	"tandem/internal/platform/autostart"
)

const unitName = autostart.Name + ".service"

// systemd is the unit of this user, or of the machine.
type systemd struct{ *service }

// machineService is where that of the machine is.
var machineService = service{system: true, unit: "/etc/systemd/system/" + unitName, config: "/etc/tandem/config.yaml"}

// packagedService is that of the Debian package.
var packagedService = service{system: true, unit: "/usr/lib/systemd/system/" + unitName, config: machineService.config}

const packagedProgram = "/usr/bin/tandem"

// installedOr is s, or another service if only that one is installed.
func (s *service) installedOr(other *service) *service {
	if _, err := os.Stat(s.unit); errors.Is(err, os.ErrNotExist) {
		if _, err := os.Stat(other.unit); err == nil {
			return other
		}
	}
	return s
}

func newSystemd(s *service, environ []string) (serviceManager, error) {
	if s.system {
		s.unit, s.config = machineService.unit, machineService.config
		if s.executable == packagedProgram && exists(packagedService.unit) {
			s.unit = packagedService.unit
		}
		return systemd{s}, nil
	}
	dir, err := userConfigDir(environ)
	s.unit, s.config = filepath.Join(dir, "systemd/user", unitName), filepath.Join(dir, "tandem/config.yaml")
	return systemd{s}, err
}

// anyInstalled also finds the service of the machine without sudo.
func (s systemd) anyInstalled() serviceManager {
	return systemd{s.installedOr(&machineService).installedOr(&packagedService)}
}

// check refuses settings that the unit could not keep.
func (s systemd) check(given map[string][]string) error {
	if _, ok := given["data-dir"]; ok && s.system {
		return errors.New("--data-dir: the system service can write only to /var/lib/tandem; omit the flag, move that directory there with --take-over, put only the models elsewhere with --models-dir, or use --user")
	}
	if err := checkModelsDir(modelsDirOf(given)); err != nil && s.system {
		return err
	}
	for _, path := range append([]string{s.executable}, givenFiles(given)...) {
		if s.system && (strings.HasPrefix(path, "/home/") || strings.HasPrefix(path, "/root/")) {
			return fmt.Errorf("%s: the system service cannot access home directories; use a world-readable location such as /usr/local, or --user", path)
		}
	}
	if strings.ContainsAny(s.executable+s.config, " \t\n\"'\\%$") {
		return fmt.Errorf("the program or settings path contains a space or special character: %s, %s; install the program elsewhere, such as /usr/local/bin", s.executable, s.config)
	}
	return nil
}

func (s systemd) write(given map[string][]string, force bool) error {
	if err := s.writeSettings(given, force); err != nil {
		return err
	}
	if s.system {
		if err := errors.Join(s.createUser(context.Background()), s.grantSuspend()); err != nil {
			return err
		}
		if err := s.allowModelsDir(modelsDropIn); err != nil {
			return err
		}
		if err := s.giveEmptyModelsDir(); err != nil {
			return err
		}
	}
	if s.unit == packagedService.unit {
		return removeGenerated(machineService.unit) // it would hide the package's
	}
	return writeWithDir(s.unit, []byte(s.text()), 0o644)
}

// start has systemd run what the files say, also where it runs an older version of them.
func (s systemd) start(ctx context.Context) error {
	for _, args := range [][]string{{"daemon-reload"}, {"enable", unitName}, {"restart", unitName}} {
		if err := s.systemctl(ctx, args...); err != nil {
			return err
		}
	}
	return nil
}

// tell says what was done and what comes next.
func (s systemd) tell(w io.Writer, started bool) {
	ctl, log := "systemctl", "journalctl -u tandem -f"
	if !s.system {
		ctl, log = "systemctl --user", "journalctl --user -u tandem -f"
	}
	fmt.Fprintf(w, "unit      %s\nsettings  %s\n", s.unit, s.config)
	if !started {
		fmt.Fprintf(w, "start it  %s daemon-reload && %[1]s enable --now tandem\n", ctl)
	}
	fmt.Fprintf(w, "log       %s  (shows the join command or code, and any generated API key)\n", log)
	if !s.system {
		fmt.Fprintln(w, "to keep it running after logout:  loginctl enable-linger")
	}
}

// loadNVIDIA creates the devices that CUDA would create through a setuid program, which the service
// may not run. With -u, nvidia-modprobe creates only those for unified memory; nvidia-smi creates
// those of the cards. The prefixes run the line as root, and ignore its failure.
const loadNVIDIA = `ExecStartPre=-+/bin/sh -c "exec 2>/dev/null; nvidia-modprobe -u -c0 || modprobe nvidia_uvm; nvidia-smi -L || true"`

// text is the unit.
func (s systemd) text() string {
	var b strings.Builder
	add := func(lines ...string) { b.WriteString(strings.Join(lines, "\n") + "\n") }
	add("# "+generatedMark,
		"[Unit]", "Description=tandem, an LLM server made of several machines", "Wants=network-online.target", "After=network-online.target",
		"StartLimitIntervalSec=300", "StartLimitBurst=10", "",
		"[Service]", "Type=notify", "NotifyAccess=main")
	target := "default.target"
	if s.system {
		target = "multi-user.target"
		add(loadNVIDIA, "ExecStart="+s.executable+" serve --config ${CREDENTIALS_DIRECTORY}/config.yaml --data-dir "+serviceDataDir)
	} else {
		add("ExecStart=" + s.executable + " serve --config " + s.config)
	}
	add("RuntimeDirectory=tandem",
		"# Do not restart after a configuration error (status 2).",
		"Restart=on-failure", "RestartSec=2", "RestartPreventExitStatus=2", "WatchdogSec=60",
		"# The node restarts an engine worker that runs out of memory.", "OOMPolicy=continue",
		"# 30 s for running requests, 20 s to flush KV blocks to disk, the rest for cancellation.",
		"KillSignal=SIGTERM", "KillMode=mixed", "TimeoutStartSec=120", "TimeoutStopSec=120")
	add(s.confinement()...)
	add("", "[Install]", "WantedBy="+target)
	return b.String()
}

// confinement is the account, limits and sandbox of the unit. What is left open has a reason: device
// files (GPUs, InfiniBand), memory that is both writable and executable (drivers of GPUs compile),
// locked memory (RDMA), and the network. ProtectClock is not there because it closes device files.
func (s systemd) confinement() []string {
	lines := []string{"LimitNOFILE=65536", "LimitMEMLOCK=infinity", "UMask=0077",
		"NoNewPrivileges=yes", "LockPersonality=yes", "RestrictRealtime=yes", "RestrictSUIDSGID=yes", "SystemCallArchitectures=native",
		"RestrictAddressFamilies=AF_INET AF_INET6 AF_UNIX AF_NETLINK", "RestrictNamespaces=yes"}
	if !s.system {
		return lines
	}
	lines = append(lines, "User="+serviceUser, "LoadCredential=config.yaml:"+s.config, "StateDirectory=tandem", "StateDirectoryMode=0700",
		"CacheDirectory=tandem", "CacheDirectoryMode=0700", "Environment=XDG_CACHE_HOME="+serviceCacheDir+" CUDA_CACHE_PATH="+serviceCacheDir+"/cuda")
	if groups := deviceGroups(); len(groups) > 0 {
		lines = append(lines, "SupplementaryGroups="+strings.Join(groups, " "))
	}
	return append(lines, "CapabilityBoundingSet=", "AmbientCapabilities=", "ProtectSystem=strict", "ProtectHome=yes", "PrivateTmp=yes",
		"ProtectKernelTunables=yes", "ProtectKernelModules=yes", "ProtectKernelLogs=yes", "ProtectControlGroups=yes", "ProtectHostname=yes", "ProtectProc=invisible",
		"RemoveIPC=yes", "SystemCallFilter=@system-service", "SystemCallErrorNumber=EPERM")
}

// deviceGroups are the groups of this machine that may use GPUs. A unit that names one
// that is not there does not start.
func deviceGroups() []string {
	var out []string
	for _, name := range []string{"render", "video"} {
		if _, err := user.LookupGroup(name); err == nil {
			out = append(out, name)
		}
	}
	return out
}

// systemctl runs one command of it. Its words are part of the error.
func (s systemd) systemctl(ctx context.Context, args ...string) error {
	_, err := s.askSystemctl(ctx, args...)
	return err
}

func (s systemd) askSystemctl(ctx context.Context, args ...string) (string, error) {
	if _, err := exec.LookPath("systemctl"); err != nil {
		return "", errors.New("this machine has no systemctl; `tandem service install --print` prints the unit, `tandem serve` runs the node without one")
	}
	if !s.system {
		args = append([]string{"--user"}, args...)
	}
	return runManager(ctx, "systemctl", args...)
}

// state asks systemd.
func (s systemd) state(ctx context.Context) (serviceState, error) {
	st := s.stateOfFiles()
	if !st.Installed {
		return st, nil
	}
	text, err := s.askSystemctl(ctx, "show", unitName, "--property=UnitFileState,ActiveState,SubState,MainPID,NRestarts,ActiveEnterTimestamp,StatusText")
	if err != nil {
		return st, err
	}
	for l := range strings.Lines(text) {
		name, value, _ := strings.Cut(strings.TrimSpace(l), "=")
		switch name {
		case "UnitFileState":
			st.Enabled = value
		case "ActiveState":
			st.Active = value
		case "SubState":
			st.Sub = value
		case "MainPID":
			st.PID, _ = strconv.Atoi(value) // 0 where it is none
		case "NRestarts":
			st.Restarts, _ = strconv.Atoi(value)
		case "ActiveEnterTimestamp":
			st.Since = value
		case "StatusText":
			st.Status = value
		}
	}
	return st, nil
}

func (s systemd) remove(ctx context.Context) error {
	stop := func() error { return s.systemctl(ctx, "disable", "--now", unitName) }
	if s.system {
		if err := errors.Join(removeGenerated(suspendRule), removeGenerated(modelsDropIn)); err != nil {
			return err
		}
	}
	var err error
	if s.unit == packagedService.unit { // the package removes its unit
		err = errors.Join(stop(), removeGenerated(machineService.unit))
	} else {
		err = s.removeUnit(stop)
	}
	if err != nil {
		return err
	}
	return s.systemctl(ctx, "daemon-reload")
}
