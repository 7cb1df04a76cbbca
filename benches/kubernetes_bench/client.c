// The load client of benches/kubernetes.py: HTTP/1.1 over mutual TLS to loopback, on one thread.
//
//   client PORT CA IDENTITY REQUEST_FILE STATUS CONNECTIONS COUNT NAMES SECONDS [TEXT]
//
// The client shares the cores with the server, so it sends prebuilt bytes and discards response bodies. Each connection
// has one request in flight. In request i, every "########" is replaced by i modulo NAMES. The run ends after COUNT
// responses, or sends no further request after SECONDS. Any status other than STATUS is an error.
//
// With TEXT, the client sends one request, such as a watch, and ends when TEXT has occurred COUNT times in the body.
// kube-apiserver ends a watch that falls behind, so the client resumes it as an informer does: "########" is then a
// resourceVersion, at first NAMES and later the last one received.
//
// After the handshakes, the client prints an empty line and waits for a line on standard input. Its result is one line
// of JSON.
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <err.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <openssl/err.h>
#include <openssl/ssl.h>
#include <poll.h>
#include <signal.h>
#include <stdbool.h>
#include <string.h>
#include <sys/epoll.h>
#include <time.h>

enum { MAX_REQUEST = 1 << 16, MAX_LINE = 1024, MAX_MARKS = 8, MARK_LENGTH = 8, MAX_TEXT = 64, RECORD = 1 << 14 };
enum { READ_BUFFER = 1 << 17, MAX_EVENTS = 64, MAX_RESUMES = 1000, SILENCE_MS = 300000 };

enum state { IDLE, STATUS_LINE, HEADER, BODY, CHUNK_SIZE, CHUNK, CHUNK_END, TRAILER };

struct connection {
    SSL *tls;
    enum state state;
    bool is_chunked;
    size_t remaining;  // Bytes of the body or the chunk that have not arrived yet.
    size_t line_length;
    char line[MAX_LINE];
};

static char request[MAX_REQUEST], *marks[MAX_MARKS];
static size_t request_length, mark_count;
static long status, names, sent, completed, body_bytes, occurrences, version;
static const char *text;

static double seconds(clockid_t clock) {
    struct timespec now;
    clock_gettime(clock, &now);
    return now.tv_sec + now.tv_nsec / 1e9;
}

static void fail_tls(const char *operation) {
    ERR_print_errors_fp(stderr);
    errx(1, "failed to %s after %ld responses", operation, completed);
}

static void load_request(const char *path) {
    FILE *file = fopen(path, "rb");
    if (!file) err(1, "failed to open %s", path);
    request_length = fread(request, 1, MAX_REQUEST - 1, file);
    if (!feof(file)) errx(1, "the request is too long");
    fclose(file);
    for (char *at = request; (at = strstr(at, "########")); at += MARK_LENGTH) {
        if (mark_count == MAX_MARKS) errx(1, "the request has too many placeholders");
        marks[mark_count++] = at;
    }
}

static SSL_CTX *tls_context(const char *ca, const char *identity) {
    SSL_CTX *context = SSL_CTX_new(TLS_client_method());
    // One cipher suite, so that no server's preference changes the cost.
    if (!context || !SSL_CTX_set_ciphersuites(context, "TLS_AES_128_GCM_SHA256") ||
        !SSL_CTX_load_verify_locations(context, ca, NULL) || !SSL_CTX_use_certificate_chain_file(context, identity) ||
        !SSL_CTX_use_PrivateKey_file(context, identity, SSL_FILETYPE_PEM))
        fail_tls("load the credentials");
    SSL_CTX_set_verify(context, SSL_VERIFY_PEER, NULL);
    return context;
}

static void open_connection(struct connection *connection, SSL_CTX *context, int port, int epoll) {
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_port = htons(port), .sin_addr = {htonl(INADDR_LOOPBACK)}};
    int fd = socket(AF_INET, SOCK_STREAM, 0);
    if (connect(fd, (struct sockaddr *)&address, sizeof address)) err(1, "failed to connect");
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    connection->tls = SSL_new(context);
    // OpenSSL's own read-ahead would move all buffered data after each record.
    BIO *input = BIO_new(BIO_f_buffer());
    if (!connection->tls || !input || BIO_set_read_buffer_size(input, READ_BUFFER) != 1) fail_tls("allocate buffers");
    SSL_set_bio(connection->tls, BIO_push(input, BIO_new_socket(fd, BIO_NOCLOSE)), BIO_new_socket(fd, BIO_NOCLOSE));
    if (SSL_connect(connection->tls) != 1) fail_tls("complete the TLS handshake");
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = connection};
    if (fcntl(fd, F_SETFL, O_NONBLOCK) || epoll_ctl(epoll, EPOLL_CTL_ADD, fd, &event)) err(1, "failed to poll");
}

static void send_request(struct connection *connection) {
    char name[24];
    snprintf(name, sizeof name, "%08ld", text ? version : sent % names);
    sent++;
    for (size_t i = 0; i < mark_count; i++) memcpy(marks[i], name, MARK_LENGTH);
    for (int result; (result = SSL_write(connection->tls, request, request_length)) <= 0;) {
        struct pollfd writable = {.fd = SSL_get_wfd(connection->tls), .events = POLLOUT};
        if (SSL_get_error(connection->tls, result) != SSL_ERROR_WANT_WRITE || poll(&writable, 1, SILENCE_MS) != 1)
            fail_tls("send a request");
    }
    connection->state = STATUS_LINE;
    connection->is_chunked = false;
    connection->remaining = 0;
}

// Counts `text` in the body, and notes the last resourceVersion. Either may span two pieces, so each end is retained.
static void scan(const char *data, size_t length) {
    static const char field[] = "\"resourceVersion\":\"";
    static char window[MAX_TEXT + RECORD + 1];
    static size_t retained;
    size_t text_length = strlen(text);
    memcpy(window + retained, data, length);
    char *end = window + retained + length;
    *end = 0;
    char *unseen = window + (retained < text_length ? 0 : retained - text_length + 1);
    for (char *at = unseen; (at = strstr(at, text)); at += text_length) occurrences++;
    for (char *at = window; (at = strstr(at, field));) {
        long number = strtol(at + strlen(field), &at, 10);
        if (*at == '"') version = number;
    }
    retained = end - window < MAX_TEXT ? end - window : MAX_TEXT;
    memmove(window, end - retained, retained);
}

// Returns the state that follows a complete line. `rest` is shown if the status is wrong.
static enum state parse_line(struct connection *connection, const char *rest, size_t rest_length) {
    const char *line = connection->line;
    bool is_empty = line[0] == '\r';
    switch (connection->state) {
    case STATUS_LINE:
        if (strncmp(line, "HTTP/1.1 ", 9) || atol(line + 9) != status)
            errx(1, "expected status %ld: %s%.*s", status, line, (int)rest_length, rest);
        return HEADER;
    case HEADER:
        if (!strncasecmp(line, "content-length:", 15)) connection->remaining = atol(line + 15);
        if (!strncasecmp(line, "transfer-encoding:", 18)) connection->is_chunked = true;
        if (!is_empty) return HEADER;
        return connection->is_chunked ? CHUNK_SIZE : connection->remaining ? BODY : IDLE;
    case CHUNK_SIZE:
        connection->remaining = strtoul(line, NULL, 16);
        return connection->remaining ? CHUNK : TRAILER;
    case CHUNK_END:
        return CHUNK_SIZE;
    default:
        return is_empty ? IDLE : TRAILER;
    }
}

static void parse(struct connection *connection, const char *data, size_t length) {
    while (length) {
        if (connection->state == IDLE) errx(1, "received data without a request");
        size_t used;
        if (connection->state == BODY || connection->state == CHUNK) {
            used = length < connection->remaining ? length : connection->remaining;
            if (text) scan(data, used);
            body_bytes += used;
            connection->remaining -= used;
            if (!connection->remaining) connection->state = connection->state == CHUNK ? CHUNK_END : IDLE;
        } else {
            const char *newline = memchr(data, '\n', length);
            used = newline ? (size_t)(newline - data) + 1 : length;
            if (connection->line_length + used >= MAX_LINE) errx(1, "a response header is too long");
            memcpy(connection->line + connection->line_length, data, used);
            connection->line_length += used;
            if (newline) {
                connection->line[connection->line_length] = 0;
                connection->line_length = 0;
                connection->state = parse_line(connection, data + used, length - used);
            }
        }
        data += used;
        length -= used;
    }
}

// Reads the available data, and returns whether it completed a response.
static bool receive(struct connection *connection) {
    static char buffer[RECORD];
    do {
        int length = SSL_read(connection->tls, buffer, sizeof buffer);
        if (length <= 0) {
            if (SSL_get_error(connection->tls, length) != SSL_ERROR_WANT_READ) fail_tls("read a response");
            return false;
        }
        parse(connection, buffer, length);
        if (connection->state == IDLE) return true;
    } while (BIO_pending(SSL_get_rbio(connection->tls)));
    return false;
}

int main(int argc, char **argv) {
    if (argc != 10 && argc != 11) errx(2, "usage: see the top of client.c");
    status = atol(argv[5]);
    long connection_count = atol(argv[6]);
    long count = atol(argv[7]);
    names = atol(argv[8]);
    text = argv[10];
    version = names;
    if (connection_count < 1 || names < 1) errx(2, "CONNECTIONS and NAMES must be positive");
    if (text && (!*text || strlen(text) > MAX_TEXT || connection_count != 1))
        errx(2, "TEXT needs 1 to %d bytes and one connection", MAX_TEXT);
    signal(SIGPIPE, SIG_IGN);
    load_request(argv[4]);

    SSL_CTX *context = tls_context(argv[2], argv[3]);
    struct connection *connections = calloc(connection_count, sizeof *connections);
    int epoll = epoll_create1(0);
    if (!connections || epoll < 0) err(1, "failed to start");
    for (long i = 0; i < connection_count; i++) open_connection(&connections[i], context, atoi(argv[1]), epoll);
    puts("");
    fflush(stdout);
    if (getchar() == EOF) return 1;

    double start = seconds(CLOCK_MONOTONIC);
    double start_cpu = seconds(CLOCK_PROCESS_CPUTIME_ID);
    double deadline = start + atof(argv[9]);
    for (long i = 0; i < connection_count && sent < count; i++) send_request(&connections[i]);
    while (text ? occurrences < count : completed < sent) {
        if (completed == sent) {
            if (!mark_count || sent > MAX_RESUMES)
                errx(1, "the response ended after %ld of %ld occurrences of %s", occurrences, count, text);
            send_request(connections);
        }
        struct epoll_event events[MAX_EVENTS];
        int ready = epoll_wait(epoll, events, MAX_EVENTS, SILENCE_MS);
        if (!ready) errx(1, "the server sent nothing for %d s", SILENCE_MS / 1000);
        bool has_time = seconds(CLOCK_MONOTONIC) < deadline;
        for (int i = 0; i < ready; i++) {
            if (!receive(events[i].data.ptr)) continue;
            completed++;
            if (!text && has_time && sent < count) send_request(events[i].data.ptr);
        }
    }
    printf("{\"start\":%.6f,\"end\":%.6f,\"cpu\":%.6f,\"count\":%ld,\"body_bytes\":%ld}\n", start, seconds(CLOCK_MONOTONIC),
           seconds(CLOCK_PROCESS_CPUTIME_ID) - start_cpu, text ? occurrences : completed, body_bytes);
    return 0;
}
