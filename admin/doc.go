// Package admin implements the admin API, which reports on and controls the mirrors of a running
// process over HTTP. [Server] serves the API, and [Client] calls it.
//
//	GET  /            the status page, with buttons for the available operations
//	GET  /page/...    assets of the page; these paths may change in any version
//	GET  /status      the status as JSON (see Status)
//	GET  /healthz     200 while the process is serving, or making a long start
//	GET  /readyz      200 while every mirror accepts commits, otherwise 503 with the reason;
//	                  an outdated site does not count beside another site
//	GET  /servingz    200 while this host serves ZEO clients, as the leader or as a standby;
//	                  with ?synced, only while its synchronous backends are in sync
//	GET  /metrics     Prometheus metrics
//	GET  /clients     the connected ZEO clients (see Clients); ?mirror=NAME selects a mirror
//	GET  /conflicts   the objects that make transactions fail (see Conflicts); takes mirror and limit
//	GET  /mirrors/NAME/transactions  search the latest transactions (see Transactions)
//	POST /disconnect  close the connection of a ZEO client
//	POST /mirrors/NAME/recover, disable, promote, demote, pack, forget, rewind, verify, usage, path
//	GET  /mirrors/NAME/usage  the running usage scan and the last result (see UsageState)
//	POST /reload      apply an edited configuration, or preview the changes
//	POST /lead        transfer the leadership of a cluster
//	POST /lead/here   force this host to become the leader
//
// The body of a POST is one JSON object, a [Request]. The response has one JSON [Message] per line:
// progress while the operation runs, then the result. A request that is rejected before the
// operation starts gets a 4xx or 5xx status and a single Message.
//
// Resyncs, promotions, packs, rewinds and usage scans belong to the Server: they continue if
// the client disconnects, and [Server.Shutdown] cancels them. A client that requests an operation that
// is already running receives the progress of that operation. A search for a path is canceled when
// its request ends, and so is a verification without [Request.Detach].
//
// # Authentication
//
// Without [Config.Token] there is no authentication, and any client that can connect can run every
// operation. Use that only on a Unix socket that is restricted to operators, on the loopback
// interface if all local users are trusted, or behind an authenticating proxy. With a token, a POST
// requires the header "Authorization: Bearer TOKEN". So does a GET whose response can contain personal
// data, such as /clients and /conflicts. The page, the status, the health checks and the metrics stay open.
// [Client.Token] describes how a Client protects the token, and [Config.TLS] enables HTTPS.
//
// Pages of other sites cannot reach the API through a browser on the same machine: on the loopback
// interface, the API rejects domain names in the Host header. A reverse proxy must send an IP
// address or localhost.
package admin
