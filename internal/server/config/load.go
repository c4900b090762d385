package config

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"

	"github.com/zeoraid/raidstorage/internal/disk/fileproc"
	"github.com/zeoraid/raidstorage/internal/disk/tempdir"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
)

// Options configures [Load].
type Options struct {
	// Getenv looks up the variables of $(NAME) references, as well as HOME (for "~") and ZEO_MSGPACK. Nil
	// means [os.LookupEnv].
	Getenv func(name string) (value string, ok bool)
	// Host is the name of the local host in <cluster>. If it is empty, the host is taken from the variable
	// HOST, or detected from this machine's addresses.
	Host string
	// FileProcess is set only by "zeoraid serve". If <runner> names a user, it probes the disks that no
	// database needs, because a process cannot change its user while one of its threads waits for a disk.
	FileProcess *fileproc.Process
	// Watch is set only by "zeoraid serve", which repeats [Check] while it runs.
	Watch *readiness.Watch
}

// Load reads the configuration file at path and the files it includes, up to 256 files and 1 MiB in total.
// It reads certificates to check them, but opens no storage. As in ZEO, relative paths are relative to the
// working directory; only %include paths and the default state-dir are relative to the file.
//
// Load returns an [*Error] that lists all problems. If the file cannot be read, the error wraps the cause.
func Load(path string, opts Options) (*Config, error) { return Loader(path, opts)() }

// Loader returns a function that calls [Load], for a server that rereads its configuration. Load waits
// briefly for a backend's disk that hangs, and leaves a thread behind. The function does that only once for
// each path, until the disk responds. It is safe for concurrent use.
func Loader(path string, opts Options) func() (*Config, error) {
	disks := new(tempdir.Disks)
	return func() (*Config, error) {
		l := newLoader(opts)
		l.disks = disks
		return l.load(path)
	}
}

func (l *loader) load(path string) (*Config, error) {
	b, _, err := l.loadFile(path)
	if err != nil {
		return nil, err
	}
	if f := &b.l.faults; len(f.all) > 0 {
		return nil, &Error{Faults: f.sorted(), Late: f.missingDirs == len(f.all)+f.dropped, UnknownHosts: f.unknownHosts}
	}
	b.config.Warnings = b.warnings.sorted()
	return b.config, nil
}

// loadFile builds as much of a configuration as it can. It fails only if the file cannot be read.
func (l *loader) loadFile(path string) (*builder, *node, error) {
	root, complete, err := l.parseFile(path)
	if err != nil {
		return nil, nil, err
	}
	b := &builder{l: l, config: &Config{Path: path}, claims: make(map[string]Pos)}
	b.warnings.secret = l.faults.secret
	if complete {
		b.build(root)
	}
	return b, root, nil
}

func newLoader(opts Options) *loader {
	l := &loader{
		getenv:  opts.Getenv,
		host:    opts.Host,
		prober:  opts.FileProcess,
		disks:   new(tempdir.Disks),
		defines: make(map[string]string),
		secrets: make(map[string]bool),
	}
	l.faults.secret = make(map[Pos]bool)
	if l.getenv == nil {
		l.getenv = os.LookupEnv
	}
	return l
}

// withText makes l take text for the contents of the main file, and returns l.
func (l *loader) withText(text string) *loader {
	l.text = &text
	return l
}

// parseFile parses the main file. complete is false if a fault has stopped the parser.
func (l *loader) parseFile(path string) (root *node, complete bool, err error) {
	text, err := l.read(path)
	if err != nil {
		var pathError *os.PathError
		message := err.Error()
		if errors.As(err, &pathError) {
			message = pathError.Err.Error()
		}
		return nil, false, &Error{Faults: []Fault{{Pos: Pos{File: path}, Message: message}}, Err: err}
	}
	root, l.dir = &node{pos: Pos{File: path, Line: 1}}, filepath.Dir(absolute(path))
	p := &parser{loader: l, file: path, chain: []string{absolute(path)}, stack: []*node{root}}
	p.parse(text)
	return root, !p.stop, nil
}

// Default returns the configuration of a server without a configuration file: a mirror named storageName
// with two file storages, dataDir/N/Data.fs with blobs in dataDir/N/blobs for N = 1 and 2, and its state in
// dataDir/state. listen is the address for ZEO clients and admin is the address of the admin API, both in
// configuration file syntax.
//
// Empty arguments default to "zeoraid-data", "127.0.0.1:8100", "127.0.0.1:8180" and "1". Default returns an
// [*Error] if an address is invalid or dataDir looks mistyped.
func Default(dataDir, listen, admin, storageName string) (*Config, error) {
	dataDir = cmp.Or(dataDir, "zeoraid-data")
	if advice := pathAdvice(dataDir); advice != "" {
		return nil, &Error{Faults: []Fault{{Message: suspiciousPathMessage(dataDir, advice)}}}
	}
	storageName = cmp.Or(storageName, "1")
	zeo, err := ParseAddress(cmp.Or(listen, "127.0.0.1:8100"))
	if err != nil {
		return nil, err
	}
	adminAddress, err := ParseAdminAddress(cmp.Or(admin, "127.0.0.1:8180"))
	if err != nil {
		return nil, err
	}
	mirror := &Mirror{StateDir: filepath.Join(dataDir, "state"), AutoRecover: true}
	for _, name := range []string{"1", "2"} {
		mirror.Members = append(mirror.Members, Storage{Name: name, Kind: &FileStorage{
			Path:        filepath.Join(dataDir, name, "Data.fs"),
			BlobDir:     filepath.Join(dataDir, name, "blobs"),
			PackGC:      true,
			PackKeepOld: true,
			MakeDirs:    true,
		}})
	}
	return &Config{
		Server: Server{
			Addresses: []Address{zeo}, InvalidationQueueSize: defaultQueueSize, ClientConflictResolution: true,
		},
		Storages: []Storage{{Name: storageName, Kind: mirror}},
		Admin:    Admin{Address: &adminAddress},
	}, nil
}

// defaultQueueSize is ZEO's default of invalidation-queue-size.
const defaultQueueSize = 100
