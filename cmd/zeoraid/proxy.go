package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/door"
	"github.com/zeoraid/raidstorage/internal/base/background"
	"github.com/zeoraid/raidstorage/internal/base/backoff"
	"github.com/zeoraid/raidstorage/internal/disk/diskguard"
	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/server/process/daemon"
	"github.com/zeoraid/raidstorage/internal/server/process/running"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
)

// loopback is the default host of an address, because a proxy serves the applications on its own
// machine.
const loopback = "127.0.0.1"

type proxyFlags struct {
	tls        config.TLS
	cacheBytes int64
	logLevel   slog.Level
	logJSON    bool
}

func (e env) proxy(ctx context.Context, args []string) int {
	var f proxyFlags
	set := e.newFlagSet("zeoraid proxy", "LISTEN SERVER...", "Runs a failover proxy on an application host. ZEO clients connect to LISTEN, and the\n"+
		"proxy forwards them to the first SERVER that answers, or holds them while there is none.\n"+
		"If that server does not respond for 3 s, which ZEO clients cannot detect, the proxy\n"+
		"closes their connections so that they reconnect to another one. A transaction that has\n"+
		"voted gets 15 s, and 10 s when the proxy stops. An address is HOST:PORT, a local PORT\n"+
		"or a Unix socket path:\n\n"+
		"  zeoraid proxy 127.0.0.1:8100 one:8100 two:8100 three:8100\n\n"+
		"TLS passes through: clients and servers verify each other's certificates. The proxy\n"+
		"needs -ssl-certificate and -ssl-authenticate for its own health checks.\n\n"+
		"With -cache-size, the proxy answers loads from a cache that the server fills by reading\n"+
		"ahead, and keeps its clients connected during a failover. TLS then ends at the proxy:\n"+
		"clients connect without it, so with -ssl-certificate, LISTEN must be local.\n\n"+
		"Exit status: 0 stopped by a signal, 2 cannot listen or failed, 3 usage error.")
	set.Func("cache-size", "`SIZE` of a memory cache for all clients, such as 256MB; by default the proxy only relays", f.setCacheSize)
	set.StringVar(&f.tls.Certificate, "ssl-certificate", "", "PEM `FILE` with the proxy's client certificate, for servers that use <ssl>")
	set.StringVar(&f.tls.Key, "ssl-key", "", "PEM `FILE` with the private key, if the certificate file does not contain it")
	set.StringVar(&f.tls.Authenticate, "ssl-authenticate", "", "PEM `FILE` with the CA of the servers' certificates; by default the system's CAs")
	set.TextVar(&f.logLevel, "log-level", slog.LevelInfo, "log level: debug, info, warn or error")
	set.BoolVar(&f.logJSON, "log-json", false, "log as JSON")
	addresses, status, ok := e.parseMixed(set, args, 2, len(args))
	if !ok {
		return status
	}
	listen, o, err := f.options(addresses)
	if err != nil {
		return usageError(set, "%v", err)
	}
	log := config.Log{Level: f.logLevel, Files: []config.LogFile{{Path: "STDERR", Level: f.logLevel, JSON: f.logJSON}}}
	logger, output, err := running.OpenLog(log, nil, e.stdout, e.stderr)
	if err != nil {
		printLine(e.stderr, "zeoraid proxy: %v", err)
		return exitFindings
	}
	defer output.Close()
	o.Logger = logger
	l, err := listen.Listen(ctx)
	if err != nil {
		printLine(e.stderr, "zeoraid proxy: %v", err)
		return exitFindings
	}
	printLine(e.stdout, "zeoraid: ready: door %s, servers %s", l.Addr(), strings.Join(o.Servers, " "))
	daemon.NotifyReady(logger)
	defer background.Go(ctx, func(ctx context.Context) { f.watchCertificates(ctx, logger) })()
	if err := door.Serve(ctx, l, o); err != nil {
		printLine(e.stderr, "zeoraid proxy: %v", err)
		return exitFindings
	}
	return exitClean
}

// watchCertificates logs the problems of the proxy's TLS files every hour, until ctx is done.
func (f proxyFlags) watchCertificates(ctx context.Context, logger *slog.Logger) {
	if f.tls.Certificate == "" {
		return
	}
	check := func() error {
		if _, err := f.tls.ClientConfig(); err != nil {
			return err
		}
		return readiness.ReadCredentials(f.tls.Certificate, f.tls.Authenticate).CheckDates(time.Now())
	}
	guard := diskguard.New(f.tls.Certificate)
	for pause := time.Duration(0); backoff.Sleep(ctx, pause) == nil; pause = time.Hour {
		if err := guard.Do(ctx, time.Minute, check); err != nil && ctx.Err() == nil {
			logger.Warn("check failed", "kind", readiness.Certificate, "reason", err)
		}
	}
}

// minCacheSize rejects a size whose unit was forgotten.
const minCacheSize = 1 << 20

func (f *proxyFlags) setCacheSize(text string) error {
	if strings.Contains(text, "/") || rateFlag(&f.cacheBytes, 1)(text) != nil || f.cacheBytes > 0 && f.cacheBytes < minCacheSize {
		return errors.New("expected 0, or a size of at least 1MB, such as 256MB or 2GB")
	}
	return nil
}

// options parses the addresses and the TLS flags. It does not contact the servers, which may start
// later.
func (f proxyFlags) options(addresses []string) (listen config.Address, o door.Options, err error) {
	if listen, err = localAddress(addresses[0]); err != nil {
		return listen, o, err
	}
	for _, text := range addresses[1:] {
		a, err := localAddress(text)
		switch {
		case err != nil:
			return listen, o, err
		case a.Path == "" && a.Port == 0:
			return listen, o, fmt.Errorf("%s has no port; expected an address such as %s", text, config.Address{Host: a.Host, Port: 8100})
		case a == listen:
			return listen, o, fmt.Errorf("server %s is the proxy's own listen address", text)
		case slices.Contains(o.Servers, a.String()):
			return listen, o, fmt.Errorf("server %s is listed twice", text)
		}
		o.Servers = append(o.Servers, a.String())
	}
	o.CacheBytes = f.cacheBytes
	o.Name, _ = os.Hostname() // the default will do
	switch {
	case f.tls == config.TLS{}:
		return listen, o, nil
	case f.tls.Certificate == "":
		return listen, o, errors.New("-ssl-certificate is missing: servers that use TLS require a client certificate")
	case f.cacheBytes > 0 && listen.Path == "" && listen.Host != "localhost" && !net.ParseIP(listen.Host).IsLoopback():
		return listen, o, fmt.Errorf("with -cache-size, anyone who reaches %s would use the proxy's certificate; listen on loopback or a Unix socket", listen)
	}
	if o.TLS, err = f.tls.ClientConfig(); err != nil {
		return listen, o, fmt.Errorf("load TLS configuration: %w", err)
	}
	return listen, o, nil
}

// localAddress parses an address whose host defaults to loopback.
func localAddress(text string) (config.Address, error) {
	a, err := config.ParseAddress(text)
	if err != nil {
		return a, fmt.Errorf("%q: %w", text, err)
	}
	if a.Path == "" && a.Host == "" {
		a.Host = loopback
	}
	return a, nil
}
