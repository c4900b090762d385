package config

import (
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/zeoraid/raidstorage/internal/server/setup/hostaddr"
	"github.com/zeoraid/raidstorage/internal/server/setup/readiness"
)

func (c checker) addresses() {
	cfg := c.config
	zeo, admin := c.report.Position("zeo", ""), c.report.Position("admin", "")
	var taken []Address
	listen := func(section Pos, a Address) {
		report := c.fail
		if within(a.Path, "/run") { // the service manager may create the directory at the start
			report = c.warn
		}
		if slices.Contains(taken, a) && (a.Port != 0 || a.Path != "") {
			c.key(c.fail, section, "address", fmt.Errorf("%s is used twice", quote(a.String())))
		}
		taken = append(taken, a)
		if !a.isAbstract() {
			c.key(report, section, "address", c.checkFile(a.Path, fs.ModeSocket))
		}
	}
	for _, a := range cfg.Server.Addresses {
		listen(zeo, a)
		c.zeoHost(zeo, a.Host)
	}
	for _, host := range c.watch.Server.ZEOHosts { // a corrected file takes effect only with a restart
		c.zeoHost(zeo, host)
	}
	if a := cfg.Admin.Address; a != nil && !c.watch.Server.AdminFlag {
		listen(admin, *a)
		if a.isAbstract() {
			c.key(c.fail, admin, "address", errors.New("an abstract socket has no permissions to protect the admin API; use a path or a port"))
		}
		c.key(c.fail, admin, "address", checkOwnIP(c.resolve(a.Host)))
	}
	if self, ok := c.self(); ok && c.running { // a command may check the file of another machine
		c.key(c.fail, c.report.Position("cluster", ""), "cluster port", checkOwnIP(c.resolve(cfg.Cluster.listenAddress(self).Host)))
		c.unappliedMoves()
	}
	for _, path := range c.watch.Server.Sockets {
		if !mayExist(path) {
			c.risk(Pos{}, fmt.Errorf("the socket %s was removed, so no client can connect to it; restart the server", quote(path)))
		}
	}
}

// unappliedMoves finds the hosts and backends that the file has elsewhere than the running cluster has. After a
// restart, this host would be cut off, or unable to take over.
func (c checker) unappliedMoves() {
	if c.report.Config == nil {
		return
	}
	compare := func(pos Pos, setting, place string) {
		if running, ok := c.watch.Server.Shared[setting]; ok && !strings.HasPrefix(running+" ", place+" ") { // a role may follow
			c.risk(pos, fmt.Errorf("%s is elsewhere in the running cluster; finish that change with zeoraid reload, or undo it", setting))
		}
	}
	for _, h := range c.config.Cluster.Hosts {
		compare(c.report.Position("cluster", ""), "host "+h.Name, h.Address.String())
	}
	for name, m := range Mirrors(c.config.Storages) {
		for _, v := range m.Members {
			compare(v.Pos, "backend "+MemberName(name, v.Name), BackendIdentity(v, ""))
		}
	}
}

// zeoHost checks that this machine could serve clients at host.
func (c checker) zeoHost(pos Pos, host string) {
	ip, cluster := c.resolve(host), c.config.Cluster
	err := checkOwnIP(ip)
	if cluster == nil {
		c.key(c.fail, pos, "address", err)
		return
	}
	if err == nil || c.neverLeads() {
		return
	}
	err = fmt.Errorf("%w, so it cannot take over; listen on 0.0.0.0 or on its own address, and restart it", err)
	ofAHost := slices.ContainsFunc(cluster.Hosts, func(h Host) bool { return c.resolve(h.Address.Host) == ip })
	switch {
	case ofAHost:
		c.key(c.risk, pos, "address", err)
	case c.running: // only the leader can tell whether it is a floating address
		c.key(c.about(ip).risk, pos, "address", err)
	}
}

// resolve returns the IP address of a name that the running server has looked up, and otherwise host.
func (c checker) resolve(host string) string {
	var known hostaddr.Cache
	known.Restore(c.watch.Server.Names)
	return known.ListenHost(host)
}

// checkOwnIP returns an error if host is an IP address that this machine cannot listen on. It binds a UDP
// port, which takes nothing from a server.
func checkOwnIP(host string) error {
	ip, err := netip.ParseAddr(host)
	if err != nil || ip.IsUnspecified() {
		return nil
	}
	conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(ip, 0)))
	if noSuchAddress(err) {
		return fmt.Errorf("this machine does not have the address %s", quote(host))
	}
	if err == nil {
		_ = conn.Close() // it was never used
	}
	return nil
}

func (c checker) certificates() {
	var named []readiness.TLSFiles
	c.eachTLS(func(pos Pos, t *TLS) {
		if mayBeUnused := t == c.config.Admin.TLS && c.watch.Server.AdminFlag; !mayBeUnused {
			named = append(named, t.paths())
			c.certificate(pos, t)
		}
	})
	for _, files := range c.watch.Server.TLS {
		if !slices.Contains(named, files) {
			c.certificateInUse(files)
		}
	}
}

// eachTLS visits the TLS settings of this host.
func (c checker) eachTLS(f func(Pos, *TLS)) {
	visit := func(pos Pos, t *TLS) {
		if t != nil {
			f(pos, t)
		}
	}
	visit(c.report.Position("zeo", "certificate"), c.config.Server.TLS)
	visit(c.report.Position("admin", "certificate"), c.config.Admin.TLS)
	if v := c.config.Cluster; v != nil {
		visit(c.report.Position("cluster", ""), v.TLS)
		visit(c.report.Position("cluster", "etcd"), &TLS{Certificate: v.Etcd.Certificate, Key: v.Etcd.Key, Authenticate: v.Etcd.CA})
	}
	for _, v := range withBackends(c.config.Here()) {
		if client, ok := v.Kind.(*ZEOClient); ok {
			visit(v.Pos, client.TLS)
		}
	}
}

// certificate checks the files of t.
func (c checker) certificate(pos Pos, t *TLS) {
	if _, err := loadCredentials(t.Certificate, t.Key, t.Authenticate); err != nil {
		if c.report.Config != nil { // otherwise Load has probably reported it
			c.fail(pos, err)
		}
		return
	}
	c.validity(c.risk, pos, t.paths())
}

func (c checker) secrets() {
	const restart = "restart the server"
	if path := c.config.Admin.TokenFile; path != "" {
		token, err := ReadToken(path)
		c.secret("admin", "token-file", restart, err, token)
	}
	v := c.config.Cluster
	if v == nil {
		return
	}
	if v.Secrets != nil {
		c.secret("cluster", "secret-file", restart, nil, v.Secrets...)
	}
	if path := v.Etcd.PasswordFile; path != "" {
		password, err := ReadPassword(path)
		c.secret("cluster", "etcd-password-file", "change the password in etcd too", err, password)
		if password != strings.TrimSpace(password) {
			c.key(c.warn, c.report.Position("cluster", ""), "etcd-password-file", errors.New("the line starts or ends with a space, which is part of the password"))
		}
	}
}

// secret takes the result of reading a file whose contents a server keeps. remedy puts new contents into use.
func (c checker) secret(section, key, remedy string, err error, values ...string) {
	pos := c.report.Position(section, "")
	c.key(c.fail, pos, key, err)
	if loaded, ok := c.watch.Server.Loaded[key]; ok && err == nil && loaded != readiness.Digest(values...) {
		const changed = "the file has changed, but the server still uses its previous contents"
		c.key(c.risk, pos, key, fmt.Errorf("%s; %s, or put the file back", changed, remedy))
	}
}
