// Package localuser names the users of this machine, for the audit trail, and reports whether a socket admits them all.
package localuser

import (
	"os"
	"os/user"
	"strconv"
)

// Current returns the user of this process, and the user who has run sudo, if any. The second comes from
// the environment, so the first can forge it.
func Current() (name, sudoUser string) { return nameOf(os.Getuid()), os.Getenv("SUDO_USER") }

// nameOf returns the name of a user, or the number if there is none.
func nameOf(uid int) string {
	id := strconv.Itoa(uid)
	if u, err := user.LookupId(id); err == nil {
		return u.Username
	}
	return id
}
