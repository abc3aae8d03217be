package program

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"tandem/internal/clip"
	"tandem/internal/platform"
)

// Variables with which a process starts the next one.
const (
	trialVariable    = "TANDEM_UPGRADE_TRIAL"
	socketVariable   = "TANDEM_UPGRADE_SOCKET"   // "DESCRIPTOR ADDRESS"
	launcherVariable = "TANDEM_UPGRADE_LAUNCHER" // see Process.launcher
	callerVariable   = "TANDEM_UPGRADE_CALLER"   // a Caller in JSON
)

// imageVariable is set in tandem's container images.
const imageVariable = "TANDEM_IMAGE"

const (
	prepareTime = 20 * time.Minute // it may download an engine
	trialTime   = 15 * time.Minute // it loads the default model
	// stopTime is how long a child has to end in order before it is killed.
	stopTime   = time.Minute
	outputKept = 600 // bytes of a failed child's output
)

// Process implements Running for `tandem serve`.
type Process struct {
	// Slow says that this build lacks AVX2, although the CPU has it.
	Slow bool

	version string
	store   Store
	args    []string
	environ []string // without the variables above
	start   Start
	// launcher is the file that the owner or the service starts. This process may run another: see Delegate.
	launcher        string
	launcherVersion string // known only if it does
	delegated       bool

	address  string       // at which the port was opened
	listener net.Listener // inherited, until Listen
	held     *os.File
}

// NewProcess describes this process, and takes over what the one before has passed on. Call it
// before any child is started, which would inherit the port.
func NewProcess(version, dataDir string, args, environ []string) *Process {
	p := &Process{version: version, store: Store{dataDir}, args: args}
	if self, err := os.Executable(); err == nil { // otherwise an upgrade is installed in the data directory
		if p.launcher, err = platform.RealPath(self); err != nil {
			p.launcher = self
		}
	}
	for _, variable := range environ {
		name, value, _ := strings.Cut(variable, "=")
		switch name {
		case trialVariable:
			p.start = ForTrial
		case socketVariable:
			p.start = AfterTrial
			p.inherit(value)
		case launcherVariable:
			p.launcher = value
			p.delegated = true
		default:
			p.environ = append(p.environ, variable)
			continue
		}
		os.Unsetenv(name)
	}
	return p
}

// inherit leaves p.listener nil if it fails, and Listen then opens the port anew.
func (p *Process) inherit(socket string) {
	descriptor, address, _ := strings.Cut(socket, " ")
	fd, err := strconv.ParseUint(descriptor, 10, 31)
	if err != nil {
		return
	}
	file := os.NewFile(uintptr(fd), address)
	defer file.Close()
	p.address = address
	p.listener, _ = net.FileListener(file)
}

// Version implements Running.
func (p *Process) Version() string { return p.version }

// Start implements Running.
func (p *Process) Start() Start { return p.start }

// Launcher is the file that the owner or the service starts.
func (p *Process) Launcher() string { return p.launcher }

// Listen implements Running. A program on trial gets a port that no client knows.
func (p *Process) Listen(address string) (net.Listener, error) {
	inherited := p.listener
	p.listener = nil // its node closes it, and another may start in this process
	switch {
	case p.start == ForTrial:
		return net.Listen("tcp", "127.0.0.1:0")
	case inherited != nil && p.address == address:
		return inherited, nil
	case inherited != nil: // the setting has changed
		inherited.Close()
	}
	p.address = address
	return net.Listen("tcp", address)
}

// Hold implements Running.
func (p *Process) Hold(l net.Listener) (err error) {
	p.held, err = l.(*net.TCPListener).File()
	return err
}

// Manual implements Running.
func (p *Process) Manual(version string) string {
	switch {
	case slices.Contains(p.environ, imageVariable+"=1"):
		return "docker compose up -d --build --pull always"
	case belongsToPackage(p.launcher):
		return fmt.Sprintf("sudo apt install ./tandem-%s-linux-*.deb", version)
	case strings.HasPrefix(platform.Name, "windows/"): // a process cannot become another there
		return fmt.Sprintf(`.\tandem-%s-windows-x86-64-v3\tandem.exe service install`, version)
	}
	return ""
}

// packageFiles is where dpkg lists the files of tandem's package.
var packageFiles = "/var/lib/dpkg/info/tandem.list"

func belongsToPackage(file string) bool {
	list, _ := os.ReadFile(packageFiles) // there is none without the package
	return file != "" && slices.Contains(strings.Split(string(list), "\n"), file)
}

// Prepare implements Running.
func (p *Process) Prepare(ctx context.Context, file, version, backend string) error {
	ctx, cancel := context.WithTimeout(ctx, prepareTime)
	defer cancel()
	caller, err := json.Marshal(Caller{p.args, p.Slow})
	if err != nil {
		return err
	}
	output, err := p.runChild(ctx, file, []string{"upgrade", "prepare", backend, "--data-dir", p.store.DataDir}, callerVariable+"="+string(caller))
	if err == nil && !strings.HasSuffix(output, Prepared(version)) {
		err = fmt.Errorf("it is not tandem %s", version)
	}
	return err
}

// Caller is the node that runs `tandem upgrade prepare`.
type Caller struct {
	Args []string `json:"args"`
	Slow bool     `json:"slow"` // see Process
}

// CallerOf reads what Prepare has passed. Release 0.5.0 passes nothing, so the system is asked instead.
func CallerOf(environ []string) (c Caller) {
	for _, variable := range environ {
		if value, ok := strings.CutPrefix(variable, callerVariable+"="); ok && json.Unmarshal([]byte(value), &c) == nil {
			return c
		}
	}
	_, c.Args, _ = platform.Parent() // without arguments, the stored settings are checked
	return c
}

// Prepared is the last line that `tandem upgrade prepare` prints.
func Prepared(version string) string { return "prepared " + version }

// runChild returns the end of a program's output, which is also in its error.
func (p *Process) runChild(ctx context.Context, file string, args []string, variables ...string) (string, error) {
	forService := func(variable string) bool { // systemd listens only to this process
		return strings.HasPrefix(variable, "NOTIFY_SOCKET=") || strings.HasPrefix(variable, "RUNTIME_DIRECTORY=")
	}
	var output lastBytes
	cmd := exec.CommandContext(ctx, file, args...)
	cmd.Env = append(slices.DeleteFunc(slices.Clone(p.environ), forService), variables...)
	cmd.Stdout, cmd.Stderr = &output, &output
	cmd.Cancel = func() error { return platform.Terminate(cmd.Process) }
	cmd.WaitDelay = stopTime
	err := cmd.Run()
	text := strings.Join(strings.Fields(strings.ToValidUTF8(string(output), "")), " ")
	switch {
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		err = errors.New("it did not finish in time")
	case err != nil && text != "":
		err = fmt.Errorf("%w: %s", err, clip.Text(text, outputKept))
	}
	return text, err
}

// lastBytes is a writer that keeps the end of what it gets.
type lastBytes []byte

func (l *lastBytes) Write(p []byte) (int, error) {
	*l = append(*l, p...)
	*l = (*l)[max(0, len(*l)-outputKept):]
	return len(p), nil
}
