// Package legacy recognizes the messages of released versions, where they sent or stored a fact only as
// text. It is the only place that may decide by the wording of this project's messages.
//
// The texts here are copies, and never change. Callers look at the field that now has the fact first.
// Version 0.5.0 and earlier also search our messages for these texts, so a cluster with such a host
// depends on them in both directions.
package legacy

import "strings"

// DiskHung reports whether a host's fault is a disk that hangs. See cluster.Host.DiskHung.
func DiskHung(fault string) bool { return strings.Contains(fault, " is not responding") }

// LeadHung reports whether a host's fault is an attempt to lead that hangs. See cluster.Host.LeadHung.
func LeadHung(fault string) bool { return fault == "its previous attempt to lead still hangs" }

// OwnFailure returns why a host could not lead, given its reason for having no leader, or "". See
// admin.Cluster.OwnFailure.
func OwnFailure(reason string) string {
	_, cause, _ := strings.Cut(reason, "this host could not lead: ")
	return cause
}

// EtcdObstacle returns the cause for which an etcd warning rules out a failover, and the warning without
// that conclusion. Both are empty if it does not. See admin.Cluster.EtcdObstacle.
func EtcdObstacle(warning string) (cause, brief string) {
	before, after, found := strings.Cut(warning, ", so failover is not possible")
	if !found {
		return "", ""
	}
	clauses := strings.Split(before, "; ")
	return clauses[len(clauses)-1], before + after
}

// PackTime returns the tid in the last message of a pack, or "". See admin.Message.PackTime.
func PackTime(message string) string {
	if tid, ok := strings.CutPrefix(message, "packed to "); ok {
		return tid
	}
	return ""
}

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

// UnknownOption reports whether a host has refused a handshake because it does not know a word of the
// request, and returns the rest of its message.
func UnknownOption(message string) (rest string, ok bool) {
	if rest, ok := strings.CutPrefix(message, "unknown request option"); ok {
		return rest, true
	}
	return strings.CutPrefix(message, "this host does not know the word") // version 0.2.0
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
