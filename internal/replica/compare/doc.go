// Package compare compares the replicas of one database. It reads storages and never changes them.
//
//   - Logs are compared by content, because equal tids do not imply equal transactions (rule C2):
//     see [Summarize] and [LastCommon].
//   - Current objects are compared side by side, after one sequential read of each log: see [Survey].
//   - Replicas may have been packed to different times. [PackHorizon] and [Superseded] determine
//     whether a pack explains a missing record, and [InUse] whether it explains a missing object.
//
// Startup, recovery, packs and verification all build on these comparisons.
package compare
