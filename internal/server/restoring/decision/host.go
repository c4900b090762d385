package decision

// A state directory records the name of its host, because a command that was printed for one host is easily pasted on
// another.

import (
	"os"
	"path/filepath"
	"strings"

	"github.com/zeoraid/raidstorage/internal/format/statefile"
)

// HostFile returns the path of the file that names the host which last used d.
func (d Dir) HostFile() string { return filepath.Join(string(d), "host") }

// Host returns the name of the host that last used d, or "" if it is unknown.
func (d Dir) Host() string {
	text, _ := statefile.ReadFile(d.HostFile())
	name, _, complete := strings.Cut(string(text), "\n")
	if !complete {
		return ""
	}
	return name
}

// SetHost records that a host uses d.
func (d Dir) SetHost(name string) error {
	if d.Host() == name {
		return nil
	}
	return os.WriteFile(d.HostFile(), []byte(name+"\n"), 0o644)
}

// Advice returns the advice to run the command line of a restore for a purpose, such as "to take it back". In a
// cluster, host is the host to run it on; otherwise it is empty.
func Advice(purpose, host, command string) string {
	if host != "" {
		purpose = "on host " + host + ", " + purpose
	}
	return purpose + ", run: " + command
}
