-- The environment of a script in Redis. `require` comes from src/redis/scripts/script.rs.
std = 'lua51'
read_globals = { 'KEYS', 'ARGV', 'redis', 'struct' }
-- The names of src/redis/scripts/names.rs, where a test rejects unknown ones.
ignore = { '113/OP_.*', '113/PARKED_.*', '113/QUEUE_.*', '113/KIND_.*', '113/INBOX_.*', '113/WAKE_.*', '113/TAG_.*', '113/SUFFIX_.*' }
max_line_length = 140
