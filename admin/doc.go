// Package admin implements the admin API, which reports on and controls the mirrors of a running
// process over HTTP. [Server] serves the API, and [Client] calls it.
//
//	GET  /            the status page, with buttons for the available operations
//	GET  /page/...    assets of the page; these paths may change in any version
//	GET  /status      the status as JSON (see Status)
//	GET  /healthz     200 while the process is serving
//	GET  /readyz      200 while every mirror accepts commits, otherwise 503 with the reason
//	GET  /metrics     Prometheus metrics
//	POST /mirrors/NAME/recover, disable, promote, demote, pack, rewind, verify
//	POST /reload      apply an edited configuration, or preview the changes
//	POST /lead        transfer the leadership of a cluster
//	POST /lead/here   force this host to become the leader
//
// The body of a POST is one JSON object, a [Request]. The response has one JSON [Message] per line:
// progress while the operation runs, then the result. A request that is rejected before the
// operation starts gets a 4xx or 5xx status and a single Message.
//
// Resyncs, promotions, packs and rewinds belong to the Server, not to the request: they continue if
// the client disconnects, and [Server.Shutdown] cancels them. A client that requests an operation that
// is already running receives the progress of that operation. A verification is canceled when its
// request ends.
//
// # Authentication
//
// Without [Config.Token] there is no authentication, and any client that can connect can run every
// operation. Use that only on a Unix socket that is restricted to operators, on the loopback
// interface if all local users are trusted, or behind an authenticating proxy. With a token, GET
// requests are still open, and a POST requires the header "Authorization: Bearer TOKEN".
//
// Pages of other sites cannot reach the API through a browser on the same machine: on the loopback
// interface, the API rejects domain names in the Host header. A reverse proxy must send an IP
// address or localhost.
package admin
