package main

// This file resolves the database of a command that speaks ZEO: a SOURCE argument, or -config with -mirror.

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"strings"
	"syscall"

	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/server/restoring/location"
)

// configHelp follows locationHelp in a command with [sourceFlags].
const configHelp = "With -config, omit SOURCE: it is the mirror of that running server.\n"

// variableHelp follows configHelp in a command that sets isOperand.
const variableHelp = "Without SOURCE, $" + configEnvVar + " is the default of -config.\n"

// sourceFlags name the database that is the first argument of a command. -config replaces that argument. The
// environment does so only with isOperand, because a forgotten argument could change the meaning of the others.
type sourceFlags struct {
	env            env
	set            *flag.FlagSet
	opts           *location.Options
	config, mirror string
	// isOperand is set by a command that only reads. It reports whether a lone argument is the one after the source.
	isOperand func(string) bool
}

// newSourceFlags registers -config and -mirror. opts holds the other flags of the source.
func (e env) newSourceFlags(set *flag.FlagSet, opts *location.Options) *sourceFlags {
	f := &sourceFlags{env: e, set: set, opts: opts}
	set.StringVar(&f.config, "config", "", "instead of the first argument, use the running server of this configuration `FILE`.\n"+
		"A server with other data than the file describes is refused")
	set.StringVar(&f.mirror, "mirror", "", "with -config: `NAME` of the mirror, if the server has several; it sets -storage")
	return f
}

// parse is [env.parseMixed]. The counts and rest include the source, which is "" with -config.
func (f *sourceFlags) parse(args []string, least, most int) (rest []string, status int, ok bool) {
	rest, status, ok = f.env.parseMixed(f.set, args, 0, most)
	if f.isOperand != nil && (len(rest) == 0 || len(rest) == 1 && f.isOperand(rest[0])) {
		f.config = cmp.Or(f.config, f.env.site.named)
	}
	switch {
	case !ok:
		return nil, status, false
	case f.mirror != "" && f.config == "":
		return nil, usageError(f.set, "-mirror requires -config; with an address, use -storage"), false
	case f.mirror != "" && isGiven(f.set, "storage"):
		return nil, usageError(f.set, "-mirror and -storage cannot be combined"), false
	case f.config != "" && len(rest) == most:
		return nil, usageError(f.set, "-config replaces the first argument, but %q is given too", rest[0]), false
	case f.config != "":
		rest = slices.Insert(rest, 0, "")
	}
	f.opts.Storage = cmp.Or(f.mirror, f.opts.Storage)
	return rest, exitUnknown, checkArgCount(f.set, rest, least, most)
}

// locate returns the source, given the first result of parse. If it fails, it prints why, and the command must
// exit with exitUnknown.
func (f *sourceFlags) locate(ctx context.Context, arg string) (_ location.Location, ok bool) {
	if f.config == "" {
		source, err := location.Parse(arg, *f.opts)
		if err != nil {
			usageError(f.set, "%v", err)
		}
		return source, err == nil
	}
	server := &adminFlags{env: f.env, config: f.config, json: isTrue(f.set, "json"), timeout: defaultTimeout}
	if err := server.checkEnabled(); err != nil {
		f.env.printFailure(f.set.Name(), server.json, err, "check the file, or give the server's ZEO address instead of -config")
		return location.Location{}, false
	}
	source, err := f.served(ctx, server)
	if down, ok := errors.AsType[*admin.UnreachableError](err); ok && isNotListening(err) { // its hint is about -admin
		down.Hint = "check that zeoraid serve is running; to read the database without it, give a Data.fs instead of -config"
	}
	if err != nil {
		f.env.reportUnknown(server, strings.TrimPrefix(f.set.Name(), "zeoraid "), err)
	}
	return source, err == nil
}

func isNotListening(err error) bool {
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, fs.ErrNotExist)
}

// served returns the database that -config and -mirror name. The request for the status proves that the server of
// the file is running, and not another one at the same addresses.
func (f *sourceFlags) served(ctx context.Context, server *adminFlags) (location.Location, error) {
	source := location.Location{Kind: location.Server, Options: *f.opts}
	st, err := server.client().Status(server.withTarget(ctx))
	if err != nil {
		return source, err
	}
	if f.mirror != "" {
		server.mirrorNames = nameList{f.mirror}
	}
	if !isGiven(f.set, "storage") { // it can also name a view, or a storage that is no mirror
		m, err := server.selectMirror(st)
		if err != nil {
			return source, err
		}
		source.Storage = m.Name
	}
	access, err := config.LoadZEO(f.config)
	if err != nil {
		return source, err
	}
	if access.SSL && source.TLS.Certificate == "" {
		return source, refusal("add -ssl-certificate, -ssl-key and -ssl-authenticate", "the server requires a client certificate")
	}
	source.SecretFile = access.SecretFile
	if leader := leaderAddress(st.Cluster); access.LeaderOnly && leader != "" {
		source.Target = leader
		return source, nil
	}
	source.Target, err = zeoAddress(access.Addresses, remoteHost(server.client().URL))
	return source, err
}

// leaderAddress returns the ZEO address of the leader, or "" if it is unknown. c may be nil.
func leaderAddress(c *admin.Cluster) string {
	if c == nil {
		return ""
	}
	for _, h := range c.Hosts {
		if h.Name == c.Leader {
			return h.ZEO
		}
	}
	return ""
}

// remoteHost returns the host of an admin address, or "" if that is on this machine.
func remoteHost(address string) string {
	a, err := config.ParseAdminAddress(address)
	if err != nil || reachOf(a) != "network" {
		return ""
	}
	conn, err := net.ListenPacket("udp", net.JoinHostPort(a.Host, "0")) // only a local address can be bound
	if err != nil {
		return a.Host
	}
	conn.Close() // nothing was sent
	return ""
}

// zeoAddress returns the first of a server's addresses that this machine can use. remote is from [remoteHost]. At the
// local addresses of a remote server, this machine may have a server of its own.
func zeoAddress(addresses []string, remote string) (string, error) {
	problem := errors.New("the server is on another machine, and listens only locally")
	for _, text := range addresses {
		a, err := config.ParseAddress(text)
		switch {
		case err != nil:
			problem = err
		case a.Path == "" && a.Port == 0:
			problem = errors.New("the port is chosen when the server starts")
		case remote != "" && isWildcard(a):
			a.Host = remote
			return a.String(), nil
		case remote == "" || reachOf(a) == "network":
			return daemon.AdminAddress(a), nil
		}
	}
	return "", fmt.Errorf("cannot use the address in <zeo>: %w", problem)
}
