package zeoserver

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/zeoraid/raidstorage/internal/zeo/gatewayproto"
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// Server.Clients and Server.Disconnect include the clients of the gateways that follow this server.
// The server asks for them when they are needed, so that they cost it nothing otherwise.

const (
	// reportTimeout is how long the server waits for the gateways.
	reportTimeout = time.Second
	// maxReportBytes limits a gateway's list of clients.
	maxReportBytes = 32 << 20
)

// clientReport is a gateway's list of clients.
type clientReport struct {
	link    *gatewayLink
	clients []Client
}

// askGateways returns the reports of the gateways that answer in time. If disconnect is not empty,
// they disconnect the client with that ID, and report only that one.
func (s *Server) askGateways(disconnect string) (reports []clientReport) {
	number := s.reports.Add(1)
	var links []*gatewayLink
	for _, st := range s.storages() {
		st.gateways.mu.Lock()
		for _, session := range st.gateways.sessions {
			if session.link.ctx.Err() == nil {
				links = append(links, session.link)
			}
		}
		st.gateways.mu.Unlock()
	}
	if len(links) == 0 {
		return nil
	}
	answers := make(chan clientReport, len(links))
	for _, l := range links {
		l.ask(number, disconnect, answers)
		defer l.asked.Delete(number)
	}
	timer := time.NewTimer(reportTimeout)
	defer timer.Stop()
	for range links {
		select {
		case report := <-answers:
			reports = append(reports, report)
		case <-timer.C:
			return reports
		}
	}
	return reports
}

// ask requests the gateway's clients. answers must have capacity for its report.
func (l *gatewayLink) ask(number int64, disconnect string, answers chan clientReport) {
	l.asked.Store(number, answers)
	l.queue(zeowire.AsyncCall(gatewayproto.MethodClients, zeowire.Int(number), zeowire.Text(disconnect)))
	l.feed.flushDirect()
}

// receiveReport takes a gateway's answer to ask, or its last report.
func (c *conn) receiveReport(k call, args *arguments) error {
	report := clientReport{link: c.peer.link.Load()}
	if len(args.bytes(1)) > maxReportBytes || gatewayproto.Decode(args.at(1), &report.clients) != nil {
		return zeowire.ValueError("the list of clients is too long or malformed")
	}
	for i := range report.clients {
		client := &report.clients[i]
		client.Host = c.shortName()
		if !c.credentials.host { // a proxy's clients act with its certificate
			client.Certificate = c.credentials.certificate
		}
		if c.srv.configuredName(client.Storage) != c.store.name {
			client.Storage = c.store.name
		}
		for _, text := range []*string{&client.ID, &client.Storage, &client.Address, &client.Certificate, &client.Label, &client.Protocol, (*string)(&client.State)} {
			*text = clipped(*text)
		}
	}
	if number := args.int(0); number == gatewayproto.LastReport {
		c.store.gateways.waiveReceipt(report.link)
	} else if answers, ok := report.link.asked.LoadAndDelete(number); ok {
		answers.(chan clientReport) <- report // it has room for one report of each link
	}
	k.reply(zeowire.None())
	return nil
}

// listedAsPeer completes the description of a gateway's connection, and reports whether it belongs
// in the list of clients. It does only if it is committing and the gateway has not reported the
// client itself, so that a host that hangs with the commit lock can be found.
func (c *conn) listedAsPeer(client *Client, reports []clientReport) bool {
	l := c.peer.link.Load()
	if l == nil || client.State == ClientIdle {
		return false
	}
	client.Host = l.feed.shortName()
	return !slices.ContainsFunc(reports, func(r clientReport) bool { return r.link == l })
}

// forwardedState is lockState for a transaction that is open at another host.
func (t *txn) forwardedState() (ClientState, time.Time) {
	switch t.currentState() {
	case ended:
		return ClientIdle, time.Time{}
	case voting:
		return ClientWaiting, t.trace.voted
	case resolving:
		return ClientResolving, t.trace.voted
	case finishing:
		return ClientFinishing, t.trace.voted
	}
	return ClientVoted, t.trace.voted
}

// Report implements [gatewayproto.Front].
func (f front) Report(ctx context.Context, disconnect string) zeowire.Value {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout/2)
	defer cancel()
	clients := slices.DeleteFunc(f.srv.Clients(), func(c Client) bool {
		return c.Storage != f.st.name && !strings.HasPrefix(c.Storage, f.st.name+"@") || disconnect != "" && c.ID != disconnect
	})
	if disconnect != "" && len(clients) > 0 {
		_, _ = f.srv.Disconnect(ctx, disconnect) // it takes place even if ctx ends first
	}
	return gatewayproto.Encode(clients)
}
