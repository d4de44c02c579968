-- The environment of a script in Redis. `require` comes from src/redis/scripts/script.rs.
std = 'lua51'
read_globals = { 'KEYS', 'ARGV', 'redis', 'struct' }
-- The names of src/redis/scripts/names.rs, where a test rejects unknown ones.
ignore = {}
for prefix in ('ANNOUNCE ANSWER ERROR HOLDER INBOX KIND LIMIT OP PARKED PLACE QUEUE REASON SHARE SUFFIX TAG TEXT WAKE WIDTH'):gmatch('%u+') do
  ignore[#ignore + 1] = '113/' .. prefix .. '_.*'
end
max_line_length = 140
files['src/redis/scripts/inspect.lua'].max_comment_line_length = 142
