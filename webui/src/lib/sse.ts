// Server-sent events read from a fetch body. EventSource cannot be used: it
// neither posts nor sends an Authorization header.

import { createParser } from 'eventsource-parser';

export interface SSEEvent {
  event: string; // "message" unless the server named it
  data: string;
}

/** Longest event that is held in memory, in UTF-16 units. */
export const maxEventLength = 16 * 1024 * 1024;

/**
 * readText yields the decoded pieces of a body and cancels it if the reader
 * leaves early, or if nothing came for silentSeconds: a cable that is pulled
 * ends no connection.
 */
async function* readText(body: ReadableStream<Uint8Array>, silentSeconds = Infinity): AsyncGenerator<string> {
  const reader = body.getReader();
  const decoder = new TextDecoder();
  // Counted, not measured: while the machine or the page sleeps nothing can come.
  let silent = 0;
  const watch = setInterval(() => {
    if (++silent >= silentSeconds) reader.cancel().catch(() => undefined);
  }, 1000);
  try {
    for (;;) {
      const { done, value } = await reader.read();
      silent = 0;
      if (done) break;
      yield decoder.decode(value, { stream: true });
    }
    yield decoder.decode();
  } finally {
    clearInterval(watch);
    reader.cancel().catch(() => undefined);
  }
}

/** readEvents yields the events of a body, which may be silent as in readText. What comes after the last blank line is no event. */
export async function* readEvents(body: ReadableStream<Uint8Array>, silentSeconds?: number): AsyncGenerator<SSEEvent> {
  const ready: SSEEvent[] = [];
  const parser = createParser({
    maxBufferSize: maxEventLength,
    onEvent: ({ event = 'message', data }) => ready.push({ event, data }),
    onError: ({ type }) => {
      if (type === 'max-buffer-size-exceeded') throw new Error(`The server sent an event longer than ${maxEventLength} characters.`);
    },
  });
  let last = '';
  for await (const text of readText(body, silentSeconds)) {
    parser.feed(text);
    last = text || last;
    yield* ready.splice(0);
  }
  // The parser holds back a final CR in case an LF follows.
  if (last.endsWith('\r')) parser.feed('\n');
  yield* ready;
}

/** readLines yields the JSON values of an NDJSON body. A line that is not JSON throws. */
export async function* readLines(body: ReadableStream<Uint8Array>): AsyncGenerator<unknown> {
  let rest = '';
  for await (const text of readText(body)) {
    rest += text;
    if (rest.length > maxEventLength) throw new Error(`The server sent a line longer than ${maxEventLength} characters.`);
    const lines = rest.split('\n');
    rest = lines.pop() ?? '';
    for (const line of lines) if (line.trim() !== '') yield JSON.parse(line);
  }
  if (rest.trim() !== '') yield JSON.parse(rest);
}
