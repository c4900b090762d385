package config

import (
	"io/fs"
	"iter"
	"log/slog"
	"slices"
	"time"

	"github.com/zeoraid/raidstorage/storage"
)

// Config is a server configuration, as returned by [Load] or [Default]. The caller may modify it before
// calling running.Open.
type Config struct {
	// Path is the path that was passed to [Load]. It is empty for [Default].
	Path     string
	Server   Server
	Storages []Storage // the served storages, in file order; names are unique
	// Sites declares which storages belong to one application. A storage in no site may refer to any other.
	Sites []Site
	// Cluster configures failover among several hosts. If it is set, all Storages are mirrors. Nil means a
	// standalone server.
	Cluster *Cluster
	Log     Log
	Admin   Admin
	Runner  Runner
	// SharedAddress is a ZEO address that this host of a cluster appears to share with another, so that
	// only the leader can listen. It is empty if there is none, or if standbys-serve is set.
	SharedAddress string
	// Warnings lists problems that do not prevent a start, such as settings without effect and missing
	// backend directories.
	Warnings []Fault
}

// Pos is a position in a file. The zero value means no position.
type Pos struct {
	File string
	Line int // starts at 1
}

// Server is the <zeo> section.
type Server struct {
	Addresses []Address // at least one
	ReadOnly  bool
	// InvalidationQueueSize is a number of transactions. The default is 100.
	InvalidationQueueSize int
	// InvalidationAge is 0 when it is not used.
	InvalidationAge time.Duration
	// TransactionTimeout is 0 for no timeout.
	TransactionTimeout time.Duration
	// ClientConflictResolution lets clients resolve conflicts. It defaults to true, unlike in ZEO, whose
	// server can resolve some conflicts itself.
	ClientConflictResolution bool
	Msgpack                  bool
	PIDFile                  string // empty: none is written
	// These fields are passed to [zeoserver.Config]. Zero values select the defaults.
	MaxMessageBytes    int64
	MaxConnections     int
	ClientMemoryBytes  int64
	RefuseReadOnlyPack bool
	DisableReadAhead   bool
	AllowPython2Data   bool
	EarlyVotes         bool // has no effect
	TLS                *TLS // nil means no encryption, unless ClientCertificates is set
	// ClientCertificates requires TLS, with certificates that are derived from Secrets. [Load] then
	// copies those from [Cluster.Secrets].
	ClientCertificates bool
	Secrets            []string
	// OwnAddressIn, if not nil, limits an address that stands for all interfaces to loopback and to the local host's
	// address in that cluster. The key own-address-only sets it.
	OwnAddressIn *Cluster `json:"-"`
}

// Address is an address to listen on or connect to: a TCP host and port, or the path of a Unix socket.
type Address struct {
	Host string // TCP host; empty to listen on all interfaces
	Port int    // TCP port
	Path string // path of a Unix socket; empty for TCP
}

// TLS is an <ssl> section of a server or of a client.
type TLS struct {
	Certificate string // PEM file; for a client empty if it has none
	Key         string // PEM file; empty if the key is in Certificate
	// Authenticate is a PEM file, or a directory of PEM files, with the peers' certificates or the CAs that
	// sign them. It is required for a server. For a client, empty means the system's CAs.
	Authenticate string
	// CheckHostname and ServerHostname apply to clients. If CheckHostname is set, the server's certificate
	// must be valid for ServerHostname, which defaults to the host of the address.
	CheckHostname  bool
	ServerHostname string
}

// Storage is a named storage: either a served storage or a backend of a mirror.
type Storage struct {
	Name string
	// Kind is a *FileStorage, *MemStorage, *TemporaryStorage, *ZEOClient or *Mirror.
	Kind Kind
	Pos  Pos // position of its section
	// Role and Bandwidth apply to the backends of a mirror. See [storage.Backend].
	Role      storage.Role
	Bandwidth int64
	// Host names the host on which a backend is located. It is empty outside a [Cluster].
	Host string
}

// Kind holds the type-specific settings of a [Storage]. Only types in this package implement it.
type Kind interface {
	kind()
}

// FileStorage is a <filestorage> section, including the settings of an enclosing <blobstorage>.
type FileStorage struct {
	Path        string
	BlobDir     string // empty: no blobs
	ReadOnly    bool
	PackGC      bool
	PackKeepOld bool
	// PackGCSet is like [Mirror.PackGCSet], for a file outside a mirror that has pack-gc true.
	PackGCSet bool
	// MakeDirs makes opening create the directories of Path and BlobDir.
	MakeDirs bool
	// CreateDir makes the backend's host in a [Cluster] create the directory of Path once, at its first
	// start with this backend.
	CreateDir bool
	// UseUmask lets the process's umask decide the permissions of a new data file and blob
	// directory. Load sets it if <runner> has a umask; otherwise only their owner has access.
	UseUmask bool
}

// MemStorage is a <mappingstorage> section: an in-memory database that is lost when the server stops.
type MemStorage struct{}

// ZEOClient is a <zeoclient> or <clientstorage> section.
type ZEOClient struct {
	Servers          []Address // at least one
	Storage          string    // default "1"
	ReadOnly         bool
	ReadOnlyFallback bool
	// Wait makes opening wait for a server, for at most WaitTimeout.
	Wait        bool
	WaitTimeout time.Duration // default 30 s
	CacheBytes  int64         // default 20 MiB
	Label       string
	// SharedBlobDir is the server's blob directory. If it is empty, blobs are sent over the connection.
	SharedBlobDir string
	TLS           *TLS // nil means no encryption
	// NoPackGC declares that the server has pack-gc false.
	NoPackGC bool
}

// Log is the <eventlog> section. The default is level info. Without Files and
// Syslogs the log goes to standard error.
type Log struct {
	Level slog.Level
	Files []LogFile
	// Syslogs lists syslog destinations, which are used in addition to any Files.
	Syslogs []SyslogTarget
}

// LogFile is one <logfile> of the <eventlog>.
type LogFile struct {
	Path  string // a file, or STDOUT or STDERR
	Level slog.Level
	JSON  bool // JSON instead of text
	// MaxBytes is the size at which the file is rotated: Path becomes Path.1, Path.1 becomes Path.2, and so
	// on, keeping up to OldFiles files. Zero disables rotation.
	MaxBytes int64
	OldFiles int
}

// Standard reports whether the log goes to standard output or standard error.
func (f LogFile) Standard() bool { return f.Path == "STDOUT" || f.Path == "STDERR" }

// Runner holds the process settings of a <runner> section. running.Open ignores them; the program that
// starts the server applies them.
type Runner struct {
	// User is the name or uid of the user to switch to when root starts the process. Otherwise that user
	// must start the process. If User is empty, the user is not changed.
	User string
	// Umask is the umask for new files. Nil leaves the umask of the process unchanged.
	Umask *fs.FileMode
}

// Admin is the <admin> section.
type Admin struct {
	// Address is where the admin API is served over HTTP. Nil disables it.
	Address *Address
	// Optional lets the server start without the admin API if Address is in use.
	Optional bool
	// Mode sets the permissions of a Unix socket. The default is 0600.
	Mode fs.FileMode
	// TokenFile contains the token that requests need in order to change anything. If it is empty, no token
	// is required. See [ReadToken].
	TokenFile string
	// TLS enables HTTPS. If its Authenticate is set, clients need a certificate. See [Admin.ServerTLS].
	TLS *TLS
	// OwnAddressIn is like [Server.OwnAddressIn].
	OwnAddressIn *Cluster `json:"-"`
}

func (*FileStorage) kind() {}
func (*MemStorage) kind()  {}
func (*ZEOClient) kind()   {}
func (*Mirror) kind()      {}

// Mirrors yields the mirrors among storages, with their names.
func Mirrors(storages []Storage) iter.Seq2[string, *Mirror] {
	return func(yield func(string, *Mirror) bool) {
		for _, v := range storages {
			if m, ok := v.Kind.(*Mirror); ok && !yield(v.Name, m) {
				return
			}
		}
	}
}

// withMirrors returns a copy of storages in which change has modified a copy of each mirror.
func withMirrors(storages []Storage, change func(name string, m *Mirror)) []Storage {
	all := slices.Clone(storages)
	for i, v := range all {
		if m, ok := v.Kind.(*Mirror); ok {
			all[i].Kind = new(*m)
			change(v.Name, all[i].Kind.(*Mirror))
		}
	}
	return all
}

// SyslogTarget is one <syslog> of the <eventlog>.
type SyslogTarget struct {
	Address  Address // a UDP address, or the path of a Unix socket such as /dev/log
	Facility string  // in lower case, as "daemon"
	Level    slog.Level
}
