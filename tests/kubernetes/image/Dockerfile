# The image of the scenes: that of examples/deploy, with Node.js, the applications and the client.
FROM app:1
COPY . ./
# Node.js needs it, and the slim image lacks it.
COPY libatomic.so.1 /usr/lib/
