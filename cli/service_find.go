package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"tandem/atomicfile"
	"tandem/internal/platform"
	"tandem/node"
)

// addressFile, in the service's runtime directory, has the address of its API. Every user may read it.
const addressFile = "listen"

// publishAddress lets commands find this node, if systemd runs it.
func (a *app) publishAddress(address string) error {
	dir := lookup(a.env.Environ, "RUNTIME_DIRECTORY")
	if filepath.Base(dir) != serviceUser {
		return nil
	}
	return atomicfile.Write(filepath.Join(dir, addressFile), []byte(address), 0o644)
}

// namesNode reports whether the settings select a node themselves.
func (a *app) namesNode() bool {
	given := a.givenSources().Given()
	return a.namedConfigFile() != "" || given["listen"] != nil || given["data-dir"] != nil
}

// runningService is the service that commands mean unless their settings select a node.
type runningService struct {
	system bool
	node.Config
}

// findService returns the user's running service, or else the machine's; nil if there is none. Where
// this user cannot read its settings, they are the defaults with its address.
func (a *app) findService() *runningService {
	if a.serviceManager != "systemd" || a.namesNode() {
		return nil
	}
	type place struct{ runtime, config string }
	places := []place{{serviceRuntimeDir, machineService.config}}
	runtime := lookup(a.env.Environ, "XDG_RUNTIME_DIR")
	if dir, err := userConfigDir(a.env.Environ); err == nil && runtime != "" {
		places = []place{{filepath.Join(runtime, serviceUser), filepath.Join(dir, "tandem/config.yaml")}, places[0]}
	}
	for _, p := range places {
		address, err := os.ReadFile(filepath.Join(p.runtime, addressFile))
		if err != nil {
			continue
		}
		found := &runningService{system: p.runtime == serviceRuntimeDir}
		stored, _ := (&service{config: p.config}).storedSettings()
		found.Config, _, _ = node.LoadConfig(stored) // it runs with them
		found.Listen = string(address)
		if found.system && platform.Privileged() {
			found.DataDir = serviceDataDir
		}
		return found
	}
	return nil
}

func (a *app) besideSystemService() bool {
	found := a.findService()
	return found != nil && found.system
}

// config is ownConfig with the address and key of a running service. The data directory of the system
// service is left out, because files that root made there would be closed to it.
func (a *app) config() (node.Config, []node.Setting, error) {
	c, settings, err := a.ownConfig()
	found := a.findService()
	if err != nil || found == nil {
		return withModelsDir(c, settings), settings, err
	}
	c.Listen = found.Listen
	if key := node.FirstKey(found.Config); len(c.APIKeys) == 0 && key != "" {
		c.APIKeys = []string{key}
	}
	if c.TLSCA == "" {
		c.TLSCA = found.TLSCA
	}
	if !found.system {
		c.DataDir = found.DataDir
	}
	return withModelsDir(c, settings), settings, nil
}

// nodeConfig is config with the data directory of the system service, if root means that one. Files
// that a command makes there must be given to the service's account.
func (a *app) nodeConfig(ctx context.Context) (node.Config, error) {
	c, _, err := a.config()
	if err != nil || a.namesNode() || a.serviceManager != "systemd" || !platform.Privileged() {
		return c, err
	}
	if m := a.serviceInUse(ctx, c.DataDir); m != nil && m.files().system {
		c.DataDir = serviceDataDir
	}
	return c, nil
}

// withModelsDir lets a command use the store of its data directory's node, unless --models-dir is given.
func withModelsDir(c node.Config, settings []node.Setting) node.Config {
	if slices.Contains(settings, node.Setting{Name: "models-dir", Origin: "default"}) {
		c.ModelsDir = node.LastModelsDir(c.DataDir)
	}
	return c
}

// serviceToExamine is the system service if doctor should run in its place; else nil.
func (a *app) serviceToExamine(ctx context.Context) *systemd {
	eligible := a.serviceManager == "systemd" && platform.Privileged() && !a.namesNode() && exists("/run/systemd/system")
	if !eligible {
		return nil
	}
	m, err := a.newService(false)
	if err != nil {
		return nil
	}
	s := m.(systemd)
	st, err := s.state(ctx)
	inUse := err == nil && (st.Enabled == "enabled" || st.Active == "active")
	if !inUse || s.check(nil) != nil { // the service could not run this program
		return nil
	}
	// systemd would move the data of an earlier release's unit while that uses it.
	if dynamic, _ := s.askSystemctl(ctx, "show", unitName, "--value", "--property=DynamicUser"); strings.TrimSpace(dynamic) != "no" {
		return nil
	}
	return &s
}

// runConfined runs this command line with the account, limits and settings of the system service.
func (s systemd) runConfined(ctx context.Context, env Env) error {
	unit := fmt.Sprintf("tandem-doctor-%d.service", os.Getpid())
	args := []string{"--quiet", "--pipe", "--wait", "--collect", "--unit", unit, "--property", "RuntimeMaxSec=1h",
		"--setenv", "NODE_CONFIG=/run/credentials/" + unit + "/config.yaml", "--setenv", "NODE_DATA_DIR=" + serviceDataDir}
	for _, property := range s.confinement() {
		args = append(args, "--property", property)
	}
	if dir, err := s.storedModelsDir(); err == nil && dir != "" {
		args = append(args, "--property", writablePath(dir))
	}
	args = append(args, "--", s.executable)
	for _, arg := range env.Args {
		args = append(args, strings.ReplaceAll(arg, "$", "$$"))
	}
	cmd := exec.CommandContext(ctx, "systemd-run", args...)
	cmd.Stdout, cmd.Stderr = env.Out, env.Err
	err := cmd.Run()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		return fmt.Errorf("as the system service: %v", exit)
	}
	return err
}
