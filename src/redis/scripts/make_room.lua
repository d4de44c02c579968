-- Sweeps the backups of a full node, for a client that cannot write the incarnation record, and so sends no heartbeats (L7).
--
--   KEYS   the incarnation record

require('backup_sweep').step(KEYS[1]:match('^(.*)#node$'), require('stored').node_millis(), true)
