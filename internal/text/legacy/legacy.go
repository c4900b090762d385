// Package legacy recognizes the messages of released versions, where they sent or stored a fact only as
// text. It is the only place that may decide by the wording of this project's messages.
//
// The texts here are copies, and never change. Callers look at the field that now has the fact first.
package legacy

import "strings"

// Moved reports whether the last change of a membership record was its move to a cluster. See
// raidstorage.Membership.MovedAt.
func Moved(reason string) bool { return strings.HasPrefix(reason, "moved to the cluster") }

// BlobLost reports whether a stored finding concerns a blob that no backend has. See raidstorage.Finding.Lost.
func BlobLost(detail string) bool {
	return strings.HasPrefix(detail, "no in-sync backend has the blob")
}

// Outvoted reports whether a stored finding awaits a repair. See raidstorage.Finding.Outvoted.
func Outvoted(detail string) bool {
	return strings.HasSuffix(detail, ": run verify with repair to fix this copy")
}

// A ZEO exception has a class and a text, but no room for a code. So the next two texts are part of the
// protocol, and current servers must send them too.

// PackedWhileRead reports whether a server's exception is loadhint.ErrPacked.
func PackedWhileRead(message string) bool {
	return strings.Contains(message, "a pack has changed the transaction while it was being read")
}

// PackedView reports whether a server's exception refuses an earlier state that a pack has removed.
func PackedView(message string) bool {
	return strings.Contains(message, "is no longer available, because the database was packed")
}

// Python2Refusal reports whether a server has refused a client because its database is of Python 2. ZEO's
// exceptions have no field for that, so servers keep sending this text.
func Python2Refusal(message string) bool {
	return strings.Contains(message, " is a Python 2 database, which ")
}

// MissingFile reports whether a host has refused to export a backend because it lacks the data file, or its directory.
// The handshake has no field for that, so hosts keep sending these texts.
func MissingFile(message string) bool {
	lacksFile := strings.Contains(message, ": stat ") && strings.HasSuffix(message, ": no such file or directory")
	return lacksFile || strings.Contains(message, " does not exist; mount its disk or, if the disk is new, ")
}
