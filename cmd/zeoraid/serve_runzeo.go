package main

// This file has the settings that runzeo takes from outside its configuration file.

import (
	"errors"
	"flag"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/zeoraid/raidstorage/internal/server/config"
)

// runzeoFlags are the flags of runzeo, which override the configuration file.
type runzeoFlags struct {
	address string
	files   []string
	timeout time.Duration
	pidFile string
}

func (f *runzeoFlags) register(set *flag.FlagSet) {
	set.StringVar(&f.address, "a", "", "`ADDRESS` for ZEO clients, as in runzeo; overrides the configuration file")
	set.Func("f", "serve the data `FILE` without a mirror or blobs, as in runzeo; only without -config.\n"+
		"May be repeated: the storages are named 1, 2 and so on", func(path string) error {
		if path == "" {
			return errors.New("the name is empty")
		}
		f.files = append(f.files, path)
		return nil
	})
	set.Func("t", "transaction timeout in `SECONDS`, as in runzeo; overrides the configuration file", func(text string) (err error) {
		if _, err := strconv.ParseFloat(text, 64); err != nil {
			return errors.New("expected a number of seconds")
		}
		if f.timeout, err = time.ParseDuration(text + "s"); err != nil || f.timeout <= 0 {
			return errors.New("expected a positive number of seconds")
		}
		return nil
	})
	set.StringVar(&f.pidFile, "pid-file", "", "`FILE` for the process id; by default pid-filename, or $INSTANCE_HOME/var/ZEO.pid")
	set.Func("X", "runzeo's `KEY=VALUE`, which is refused", func(string) error {
		return errors.New("overrides are not supported; set the key in the configuration file")
	})
	for long, short := range map[string]string{"address": "a", "configure": "C", "filename": "f", "timeout": "t"} {
		kind, _ := flag.UnquoteUsage(set.Lookup(short))
		set.Var(set.Lookup(short).Value, long, "`"+kind+"`; same as -"+short)
	}
}

func (f runzeoFlags) apply(cfg *config.Config) error {
	s := &cfg.Server
	if f.address != "" {
		a, err := config.ParseAddress(f.address)
		if err != nil {
			return err
		}
		if cfg.Cluster != nil {
			return errors.New("-a cannot be combined with a <cluster>; set address in <zeo>")
		}
		s.Addresses = []config.Address{a}
	}
	if len(f.files) > 0 {
		cfg.Storages, s.Msgpack = nil, os.Getenv("ZEO_MSGPACK") != ""
	}
	for i, path := range f.files {
		file := &config.FileStorage{Path: path, PackGC: true, PackKeepOld: true}
		cfg.Storages = append(cfg.Storages, config.Storage{Name: strconv.Itoa(i + 1), Kind: file})
	}
	if f.timeout != 0 {
		s.TransactionTimeout = f.timeout
	}
	if f.pidFile != "" {
		s.PIDFile = f.pidFile
	} else if home := os.Getenv("INSTANCE_HOME"); home != "" && s.PIDFile == "" && !s.ReadOnly {
		s.PIDFile = filepath.Join(home, "var", "ZEO.pid") // not examined here, because its disk may hang
	}
	return nil
}
