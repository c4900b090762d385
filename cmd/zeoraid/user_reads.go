package main

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/zeoraid/raidstorage/config"
)

// keeps are the files that a server reads as the user of <runner>, and that stay their
// owner's: private keys and tokens may be other programs' too, and a read-only storage is
// another server's.
func keeps(cfg *config.Config) []string {
	var all []string
	if cfg.Server.TLS != nil {
		all = cfg.Server.TLS.Files()
	}
	if cfg.Admin.TokenFile != "" {
		all = append(all, cfg.Admin.TokenFile)
	}
	if c := cfg.Cluster; c != nil {
		if c.TLS != nil {
			all = append(all, c.TLS.Files()...)
		}
		for _, path := range []string{c.Etcd.PasswordFile, c.Etcd.CA, c.Etcd.Certificate, c.Etcd.Key} {
			if path != "" {
				all = append(all, path)
			}
		}
	}
	var storages func([]config.Storage)
	storages = func(some []config.Storage) {
		for _, v := range some {
			switch k := v.Kind.(type) {
			case *config.FileStorage:
				if k.ReadOnly {
					all = append(all, k.Path)
					if k.BlobDir != "" {
						all = append(all, k.BlobDir)
					}
				}
			case *config.ZEOClient:
				if k.TLS != nil {
					all = append(all, k.TLS.Files()...)
				}
			case *config.Mirror:
				storages(k.Members)
			}
		}
	}
	storages(cfg.Here())
	return all
}

// toRead returns the commands that let the account read all paths. Only root can ask.
func (a account) toRead(paths []string) (commands []string, err error) {
	groups, err := syscall.Getgroups()
	if err != nil {
		return nil, err
	}
	gid := syscall.Getgid()
	// access(2) goes by the real ids. The effective ones stay root's, who can go back.
	err = errors.Join(syscall.Setgroups(a.groups), syscall.Setregid(a.gid, -1), syscall.Setreuid(a.uid, -1))
	if err == nil {
		for _, path := range paths {
			if command := a.commandFor(absolute(path)); command != "" && !slices.Contains(commands, command) {
				commands = append(commands, command)
			}
		}
	}
	return commands, errors.Join(err, syscall.Setreuid(0, -1), syscall.Setregid(gid, -1), syscall.Setgroups(groups))
}

// commandFor returns what lets the account read path, and takes it from nobody; empty if it
// can.
func (a account) commandFor(path string) string {
	const search, read = 1, 4
	refused := func(path string, mode uint32) bool { return errors.Is(syscall.Access(path, mode), fs.ErrPermission) }
	if !refused(path, read) {
		return ""
	}
	real, err := filepath.EvalSymlinks(path)
	if err != nil {
		real = path
	}
	for _, dir := range append(above(path), above(real)...) {
		if refused(dir, search) {
			return "chmod o+x " + dir
		}
	}
	if rootOwns(real) {
		return fmt.Sprintf("chown -R %s %s", a.name, real)
	}
	return fmt.Sprintf("chgrp -R %d %s && chmod -R g+rX %[2]s", a.gid, real)
}

// above returns the directories above path, the top first.
func above(path string) []string {
	dir := filepath.Dir(path)
	if dir == path {
		return nil
	}
	return append(above(dir), dir)
}
