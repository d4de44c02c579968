-- The environment of a script in Redis. `require` comes from src/redis/scripts/script.rs.
std = 'lua51'
read_globals = { 'KEYS', 'ARGV', 'redis', 'struct' }
max_line_length = 140
