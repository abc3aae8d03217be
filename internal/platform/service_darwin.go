package platform

// ServiceManager names what runs services on this system.
const ServiceManager = "launchd"
