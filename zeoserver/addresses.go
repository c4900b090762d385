package zeoserver

import "github.com/zeoraid/raidstorage/internal/zeo/zeowire"

// addresses identifies the server independently of the proxy or the host that a client has reached.
// See [Config.Addresses].
func (c *conn) addresses() []string {
	if list := c.srv.cfg.Addresses; list != nil {
		return list()
	}
	if local := c.nc.LocalAddr(); local != nil {
		return []string{local.String()}
	}
	return nil
}

// addressesEntry returns the addresses as an entry of get_info.
func (c *conn) addressesEntry() zeowire.Pair {
	var items []zeowire.Value
	for _, address := range c.addresses() {
		items = append(items, zeowire.Text(address))
	}
	return zeowire.Entry("raidstorage.addresses", zeowire.Tuple(items...))
}
