package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/access/hostkey"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/text/plaintext"
)

func (e env) certificate(_ context.Context, args []string) int {
	set := e.newFlagSet("zeoraid certificate", "NAME", "Issues a certificate for a ZEO client of a cluster that has client-certificates in <zeo>.\n"+
		"It writes the certificate and its key to NAME.pem, and the authority of the servers to\n"+
		"NAME-ca.pem, and prints the client's configuration. It never overwrites a file.\n"+
		"Exit status: 0 written, 2 refused or failed, 3 usage error.")
	path := set.String("config", "zeoraid.conf", "configuration `FILE` of the cluster")
	var limit hostkey.Limit
	set.BoolVar(&limit.ReadOnly, "read-only", false, "allow no commit, undo or pack")
	set.Var((*nameList)(&limit.Storages), "storage", "allow only the storage `NAME`; repeat it for several")
	rest, status, ok := e.parseMixed(set, args, 1, 1)
	if !ok {
		return status
	}
	var w setupWriter
	cfg, err := w.issue(*path, rest[0], limit)
	if err != nil {
		return w.fail(e.stderr, set.Name(), err)
	}
	if !cfg.Server.ClientCertificates {
		printLine(e.stderr, "warning: the servers use no TLS until <zeo> has client-certificates true")
	}
	io.WriteString(e.stdout, "Copy both files to the client, and add this to its <clientstorage> section, which needs\n"+
		"\"%import ZEO\". ZODB's zeoclient section has no TLS settings.\n\n<ssl>\n")
	printLine(e.stdout, "  certificate %s", strings.ReplaceAll(w.Created[0], "$", "$$"))
	printLine(e.stdout, "  authenticate %s", strings.ReplaceAll(w.Created[1], "$", "$$"))
	fmt.Fprintf(e.stdout, "  server-hostname %s\n</ssl>\n", hostkey.ServerName)
	if limit.ReadOnly {
		io.WriteString(e.stdout, "read-only true\n")
	}
	return exitClean
}

// issue creates the two files of a client. After an error, the caller removes w.Created.
func (w *setupWriter) issue(path, name string, limit hostkey.Limit) (*config.Config, error) {
	cfg, err := config.Load(path, config.Options{Getenv: getenvWithoutHost})
	if err != nil {
		return nil, err
	}
	if cfg.Cluster == nil || cfg.Cluster.SecretFile == "" {
		return nil, fmt.Errorf("%s has no secret-file in <cluster> to derive a certificate from", path)
	}
	if name == "" || plaintext.Line(name) != name {
		return nil, fmt.Errorf("%q is not a usable name", name)
	}
	var known []string
	for _, s := range cfg.Storages {
		known = append(known, s.Name)
	}
	for _, storage := range limit.Storages {
		if !slices.Contains(known, storage) {
			return nil, fmt.Errorf("%s has no storage %q; it has %s", path, storage, strings.Join(known, ", "))
		}
	}
	secrets := hostkey.Secrets(cfg.Cluster.Secrets)
	base, pathErr := filepath.Abs(name)
	own, ownErr := secrets.IssueClient(filepath.Base(base), limit)
	trusted, trustedErr := secrets.Authorities(hostkey.Host)
	if err := errors.Join(pathErr, ownErr, trustedErr); err != nil {
		return nil, err
	}
	if err := w.create(base+".pem", string(own), 0o600); err != nil {
		return nil, err
	}
	return cfg, w.create(base+"-ca.pem", string(trusted), 0o644)
}
