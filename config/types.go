package config

import (
	parsed "github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/autopack"
)

// Server is the <zeo> section. It has these methods:
//
//	Listen(ctx context.Context) ([]net.Listener, error)
//	ZEO() zeoserver.Config
//
// Listen opens a listener for each of the Addresses, with TLS if that is configured. On error, no listener is left
// open. The caller must close the listeners. A stale Unix socket is replaced; a socket that is in use is an error.
//
// ZEO returns the settings for zeoserver.New. The caller adds Storages, TempDirs and Logger.
type Server = parsed.Server

// Storage is a served storage or a backend of a mirror. It has a Name and a [Kind], and as a backend also a Role, a
// Bandwidth and a Host.
type Storage = parsed.Storage

// Kind holds the settings of a [Storage]. It is a [*Mirror], [*FileStorage], [*ZEOClient], [*MemStorage] or [*TemporaryStorage].
type Kind = parsed.Kind

// Mirror is a <raidstorage> section. Its Members are the backends. Zero numbers and durations select the defaults
// of raidstorage.Config.
type Mirror = parsed.Mirror

// FileStorage is a <filestorage> section, including the settings of an enclosing <blobstorage>.
type FileStorage = parsed.FileStorage

// ZEOClient is a <zeoclient> or <clientstorage> section.
type ZEOClient = parsed.ZEOClient

// MemStorage is a <mappingstorage> section: an in-memory database that is lost when the server stops.
type MemStorage = parsed.MemStorage

// TemporaryStorage is a <temporarystorage> section: like a [MemStorage], but it drops old revisions and unreachable objects.
type TemporaryStorage = parsed.TemporaryStorage

// Backup is a <backup> section: a continuous backup of a mirror.
type Backup = parsed.Backup

// PackSchedule says when a mirror is packed (Calendar), how much history is kept (Retention), and how
// late a pack may start (Window). The zero value turns scheduled packs off.
type PackSchedule = autopack.Schedule

// PackCalendar is the time of day and the days of a [PackSchedule].
type PackCalendar = autopack.Calendar

// PackScheduler runs the scheduled packs of one mirror. Its method Status describes them.
type PackScheduler = autopack.Scheduler

// The other sections, and their parts. [Config.Open] does not apply Log, Admin and Runner.
type (
	Site         = parsed.Site         // <site>: the databases of one application
	Database     = parsed.Database     // a database of a Site
	Cluster      = parsed.Cluster      // <cluster>: the hosts that serve the same mirrors
	Host         = parsed.Host         // a <host> of a Cluster
	Etcd         = parsed.Etcd         // the endpoints and credentials of a Cluster's etcd
	Log          = parsed.Log          // <eventlog>
	LogFile      = parsed.LogFile      // a <logfile> of a Log
	SyslogTarget = parsed.SyslogTarget // a <syslog> of a Log
	Admin        = parsed.Admin        // <admin>: the address and the credentials of the admin API
	Runner       = parsed.Runner       // <runner>: the user and the umask of the process
	TLS          = parsed.TLS          // the <ssl> of a server or of a client
	Address      = parsed.Address      // a TCP Host and Port, or the Path of a Unix socket
)

// Difference describes a reload, with one line of text per change. Changes lists those to the mirror that Mirror
// names, and Sites and Hosts those to these sections. Fixed lists the changes that need a restart, with the reasons.
type Difference = parsed.Difference

// Error is the error of [Load]. Its Faults are all problems of a configuration, in file order.
type Error = parsed.Error

// Fault is one problem of a configuration: a [Pos] and a Message. Its method String formats it as one line.
type Fault = parsed.Fault

// Pos is a position in a configuration: a File, and a Line that starts at 1. The zero value means no position.
type Pos = parsed.Pos
