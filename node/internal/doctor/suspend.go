package doctor

// suspend judges the answer of power.CanSuspend.
func (d *doctor) suspend(answer string) {
	const name = "suspend"
	switch answer {
	case "yes":
		d.ok(name, "systemd-logind lets this user suspend the machine")
	case "na":
		d.wrong(name, "enable suspend in the firmware and in sleep.conf, or give a --sleep-command", "this machine cannot suspend")
	case "no", "challenge":
		d.wrong(name, "install polkitd, and run `sudo tandem service install`, which grants the system service that right", "this user may not suspend the machine")
	default:
		d.wrong(name, "run `sudo tandem service install`, or give a --sleep-command", "systemd-logind cannot be reached over D-Bus")
	}
}
