package autostart

// Manager names what runs services on this system.
const Manager = "launchd"
