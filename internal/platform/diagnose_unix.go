//go:build unix

package platform

// AllowedPorts describes the ports that do not fail with ErrPortForbidden.
const AllowedPorts = "a port of 1024 or more"

// PrivateCommand is the command with which a user does what MakePrivate does.
func PrivateCommand(file string) string {
	return "chmod 600 " + file
}
