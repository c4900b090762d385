package config

import (
	"cmp"
	"path/filepath"
)

// Default returns the configuration of a server without a configuration file: a mirror named storageName
// with two file storages, dataDir/N/Data.fs with blobs in dataDir/N/blobs for N = 1 and 2, and its state in
// dataDir/state. listen is the address for ZEO clients and admin is the address of the admin API, both in
// configuration file syntax.
//
// Empty arguments default to "zeoraid-data", "127.0.0.1:8100", "127.0.0.1:8180" and "1". Default returns an
// [*Error] if an address is invalid or dataDir looks mistyped.
func Default(dataDir, listen, admin, storageName string) (*Config, error) {
	dataDir = cmp.Or(dataDir, "zeoraid-data")
	if advice := misread(dataDir); advice != "" {
		return nil, &Error{Faults: []Fault{{Message: misreadMessage(dataDir, advice)}}}
	}
	storageName = cmp.Or(storageName, "1")
	zeo, err := ParseAddress(cmp.Or(listen, "127.0.0.1:8100"))
	if err != nil {
		return nil, err
	}
	control, err := ParseAdminAddress(cmp.Or(admin, "127.0.0.1:8180"))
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
		Admin:    Admin{Address: &control},
	}, nil
}

// defaultQueueSize is ZEO's default of invalidation-queue-size.
const defaultQueueSize = 100
