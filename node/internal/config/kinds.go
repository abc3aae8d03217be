package config

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"tandem/internal/units"
	"tandem/scheduler"
)

// inHome is an option whose paths may begin with ~/. A shell expands that neither after
// a "=" nor in a file.
func inHome(o option) option {
	o.inHome = true
	return spelled(withoutSlash, o)
}

// spelled is an option whose values are brought into their usual spelling before they are checked.
func spelled(normal func(string) string, o option) option {
	o.normal = normal
	return o
}

// modelList is a list of model names and paths.
func modelList(o option) option {
	o.split = splitModels
	return spelled(asModel, inHome(o))
}

// orAuto is an option that also accepts "auto", which becomes its default.
func orAuto(o option, auto func(*Config) *bool) option {
	set, get := o.set, o.get
	o.def, o.fixed, o.allowed = "auto", o.def, o.allowed+", or auto"
	o.set = func(c *Config, v string) error {
		if *auto(c) = v == "auto"; *auto(c) {
			v = o.fixed
		}
		return set(c, v)
	}
	o.get = func(c *Config) string {
		if *auto(c) {
			return "auto"
		}
		return get(c)
	}
	return o
}

// InHome is a path with the home folder in place of a leading ~.
func InHome(path, home string) string {
	if rest, ok := strings.CutPrefix(path, "~"); ok && home != "" && (rest == "" || os.IsPathSeparator(rest[0])) {
		return filepath.Join(home, rest)
	}
	return path
}

func text(flag, arg, def, usage, allowed string, check func(string) error, field func(*Config) *string) option {
	return option{flag: flag, arg: arg, def: def, usage: usage, allowed: allowed,
		set: func(c *Config, v string) error { *field(c) = v; return check(v) },
		get: func(c *Config) string { return *field(c) }}
}

func list(flag, arg, usage, allowed string, check func(string) error, field func(*Config) *[]string) option {
	return option{flag: flag, arg: arg, usage: usage, allowed: allowed, list: true,
		set: func(c *Config, v string) error { *field(c) = append(*field(c), v); return check(v) },
		get: func(c *Config) string { return strings.Join(*field(c), ",") }}
}

func number(flag, def, usage string, low, high int, field func(*Config) *int) option {
	return option{flag: flag, arg: "N", anyCase: true, def: def, usage: usage, allowed: fmt.Sprintf("a whole number from %d to %d", low, high),
		set: func(c *Config, v string) error {
			n, err := strconv.Atoi(v)
			if err != nil {
				return errors.New("is not a whole number")
			}
			if n < low || n > high {
				return errors.New("is out of range")
			}
			*field(c) = n
			return nil
		},
		get: func(c *Config) string { return strconv.Itoa(*field(c)) }}
}

// tokenCount is a number that may end in k or m, which are powers of two, as in "a 32k context".
func tokenCount(flag, def, usage string, low, high int, field func(*Config) *int) option {
	o := number(flag, def, usage, low, high, field)
	set := o.set
	o.set = func(c *Config, v string) error {
		for suffix, unit := range map[string]int64{"k": 1 << 10, "m": 1 << 20} {
			if digits, ok := strings.CutSuffix(v, suffix); ok {
				if n, err := strconv.ParseInt(digits, 10, 32); err == nil {
					return set(c, strconv.FormatInt(n*unit, 10))
				}
			}
		}
		return set(c, v)
	}
	return o
}

func size(flag, def, usage string, field func(*Config) *int64) option {
	const high = 1 << 50
	return option{flag: flag, arg: "BYTES", anyCase: true, def: def, usage: usage, allowed: "a size such as 512MiB or 20GB, up to 1PiB",
		set: func(c *Config, v string) error {
			n, err := units.ParseBytes(v)
			if err != nil {
				return err
			}
			if n > high {
				return errors.New("is out of range")
			}
			*field(c) = int64(n)
			return nil
		},
		get: func(c *Config) string { return humanize.IBytes(uint64(*field(c))) }}
}

func choice(flag, def, usage string, values []string, field func(*Config) *string) option {
	return option{flag: flag, arg: strings.Join(values, "|"), anyCase: true, def: def, usage: usage, allowed: strings.Join(values, ", "),
		set: func(c *Config, v string) error {
			if !slices.Contains(values, v) {
				return errors.New("is not recognized")
			}
			*field(c) = v
			return nil
		},
		get: func(c *Config) string { return *field(c) }}
}

func duration(flag, def, usage string, field func(*Config) *time.Duration) option {
	return option{flag: flag, arg: "TIME", def: def, usage: usage, allowed: "a duration such as 30s, 5m or 1h",
		set: func(c *Config, v string) error {
			if v == "-1" { // forever, as in Ollama
				v = "-1s"
			}
			d, err := time.ParseDuration(v)
			if err != nil {
				return errors.New("is not a duration")
			}
			*field(c) = d
			return nil
		},
		get: func(c *Config) string { return field(c).String() }}
}

// stagesOption is --stages: a number, or a name for 0 and 1.
func stagesOption() option {
	names := []string{"auto", "off"}
	o := number("stages", "auto", "nodes that a model is split across; auto splits a model that fits on no single node, or is slower with CPU offload than on the GPUs of several", 1, scheduler.StagesMax, func(c *Config) *int { return &c.Stages })
	set, get := o.set, o.get
	o.arg, o.allowed = "auto|off|N", "auto, off, or "+o.allowed
	o.set = func(c *Config, v string) error {
		if i := slices.Index(names, v); i >= 0 {
			c.Stages = i
			return nil
		}
		return set(c, v)
	}
	o.get = func(c *Config) string {
		if c.Stages < len(names) {
			return names[c.Stages]
		}
		return get(c)
	}
	return o
}

// maxModelsOption stores "auto" as the largest count, so that a count which a program assigns
// always holds.
func maxModelsOption() option {
	const most = 64
	o := number("max-models", "2", "maximum number of loaded models; auto is as many as fit in memory", 1, most, func(c *Config) *int { return &c.MaxModels })
	set, get := o.set, o.get
	o.def, o.fixed, o.allowed = "auto", o.def, o.allowed+", or auto"
	o.set = func(c *Config, v string) error {
		if v == "auto" {
			v = strconv.Itoa(most)
		}
		return set(c, v)
	}
	o.get = func(c *Config) string {
		if c.MaxModels == most {
			return "auto"
		}
		return get(c)
	}
	return o
}

// replicaDiskOption is a size, or auto.
func replicaDiskOption() option {
	o := size("replica-disk", "auto", "disk space for models that the planner copies to this node; auto is a quarter of the free space, 0 allows only copies for pins",
		func(c *Config) *int64 { return &c.ReplicaDisk })
	set, get := o.set, o.get
	o.allowed += ", or auto"
	o.set = func(c *Config, v string) error {
		if c.ReplicaDisk = -1; v == "auto" {
			return nil
		}
		return set(c, v)
	}
	o.get = func(c *Config) string {
		if c.ReplicaDisk < 0 {
			return "auto"
		}
		return get(c)
	}
	return o
}

// yieldGPUOption is --yield-gpu, which has no meaning for "forever".
func yieldGPUOption() option {
	o := duration("yield-gpu", "0s", "pause while another program uses the GPU, and resume once it has been free for this long; 0 is off", func(c *Config) *time.Duration { return &c.YieldGPU })
	return checked(o, "0, or a duration such as 1m", func(c *Config) bool { return c.YieldGPU >= 0 })
}
