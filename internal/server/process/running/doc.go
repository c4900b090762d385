// Package running opens what a parsed configuration describes, and keeps it open: the storages with their monitors,
// backups and scheduled packs, and the log.
//
//	open.go, start.go                   opening the storages of a standalone server
//	term.go, export.go, adopt.go        the same in a cluster: the leader's mirrors, and each host's backends
//	reload.go, databases.go, reopen.go  changing, adding and restoring mirrors while others are served
//	backup.go, points.go, siblings.go   the jobs of a mirror, and what the databases of a site share
//	tempdir.go, state_dir*.go, log.go   temporary files, the state directory and the log
package running
