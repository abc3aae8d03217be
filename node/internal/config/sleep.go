package config

import (
	"errors"
	"os"
	"slices"
	"strings"
	"time"
)

func sleepAfterOption() option {
	o := duration("sleep-after", "0s", "put the machine to sleep after so long without work; peers wake it on demand. 0 never does", func(c *Config) *time.Duration { return &c.SleepAfter })
	return checked(o, "0, or a duration of at least 1s such as 20m", func(c *Config) bool { return c.SleepAfter == 0 || c.SleepAfter >= time.Second })
}

func wakeTimeoutOption() option {
	o := duration("wake-timeout", "90s", "how long a request waits for a sleeping node to wake", func(c *Config) *time.Duration { return &c.WakeTimeout })
	return checked(o, "a duration from 1s to 1h", func(c *Config) bool { return c.WakeTimeout >= time.Second && c.WakeTimeout <= time.Hour })
}

// checked limits the range of an option.
func checked(o option, allowed string, inRange func(*Config) bool) option {
	set := o.set
	o.allowed = allowed
	o.set = func(c *Config, v string) error {
		err := set(c, v)
		if err == nil && !inRange(c) {
			return errors.New("is out of range")
		}
		return err
	}
	return o
}

func sleepCommandOption() option {
	o := text("sleep-command", "COMMAND", "", "shell command that puts the machine to sleep; default: the system's suspend", "a shell command", anyText, func(c *Config) *string { return &c.SleepCommand })
	o.shell = true
	return o
}

// CommandEnvironment is the environment of the sleep and wake commands: this process's, without its
// credentials and the tokens for downloads.
func (c *Config) CommandEnvironment() []string {
	return slices.DeleteFunc(WithoutCredentials(*c, os.Environ()), func(v string) bool {
		return strings.HasPrefix(v, "HF_TOKEN=") || strings.HasPrefix(v, "HUGGING_FACE_HUB_TOKEN=")
	})
}

// wakeCommandOption is a list whose values may contain commas.
func wakeCommandOption() option {
	check := func(v string) error {
		if name, command, _ := strings.Cut(v, "="); nodeName(name) != nil || strings.TrimSpace(command) == "" {
			return errors.New("is not a node's name and a command")
		}
		return nil
	}
	o := list("wake-command", "NODE=COMMAND", "shell command with which this node wakes another one, instead of wake-on-LAN", "NODE=COMMAND, such as gpu=/usr/local/bin/plug-on",
		check, func(c *Config) *[]string { return &c.WakeCommands })
	o.shell = true
	o.split = func(v, _ string) ([]string, error) { return []string{v}, nil }
	return o
}

// WakeCommand is the last --wake-command for a node, or "".
func (c *Config) WakeCommand(node string) (command string) {
	for _, v := range c.WakeCommands {
		if rest, ok := strings.CutPrefix(v, node+"="); ok {
			command = rest
		}
	}
	return command
}
