import { useState } from 'preact/hooks';
import { count, milliseconds, plural, rate } from '../lib/format';
import { withoutLatest } from '../lib/models';
import { Steps, Timeline } from '../ui/Timeline';
import type { LiveAnswer } from './live';
import type { Stats } from './types';

/** LiveStats is the speed of a running answer; pieces stand for tokens until the node has counted them. */
export function LiveStats({ live }: { live: LiveAnswer }) {
  const pieces = live.pieces.value;
  const speed = live.speed();
  return (
    <p class="stats" aria-hidden="true">
      {pieces > 0 && `about ${plural(pieces, 'token')}`}
      {speed > 0 && ` · ${rate(speed)} tokens/s`}
    </p>
  );
}

/** AnswerStats says which machines did what for an answer. Its timeline is drawn on demand. */
export function AnswerStats({ stats, model }: { stats: Stats; model: string }) {
  const [open, setOpen] = useState(false);
  const { story, node, reason } = stats;
  return (
    <div class="stats">
      {(story || reason) && (
        <details class="story" onToggle={(event) => setOpen(event.currentTarget.open)}>
          <summary>{story?.summary ?? `Sent to ${node ?? 'a machine'}.`}</summary>
          {open && story && <Timeline story={story} />}
          {open && (story ? <Steps story={story} /> : <p>{reason}</p>)}
        </details>
      )}
      <p>{summary(stats, model)}</p>
      {stats.warning && <p class="note warn">Warning: {stats.warning}</p>}
    </div>
  );
}

export function summary(stats: Stats, model = ''): string {
  return [firstToken(stats), speed(stats), tokens(stats), withoutLatest(model)].filter((part) => part !== '').join(' · ');
}

// The story's times replace the browser's own, so that the chat agrees with Requests and `tandem trace`.
function firstToken({ firstMs, story }: Stats): string {
  const ms = story?.ttft_seconds ? 1000 * story.ttft_seconds : firstMs;
  return ms === undefined ? '' : `first token ${milliseconds(ms)}`;
}

export function speed({ completionTokens, pieces, decodeMs, story }: Stats): string {
  const tokens = completionTokens ?? pieces ?? 0;
  // A stopped answer has no count from the node, which may have written more than arrived.
  const ms = completionTokens && story?.decode_seconds ? 1000 * story.decode_seconds : decodeMs;
  if (tokens < 2 || !ms) return '';
  return `${rate(((tokens - 1) * 1000) / ms)} tokens/s`;
}

function tokens({ promptTokens, cachedTokens, completionTokens, pieces }: Stats): string {
  if (completionTokens === undefined || promptTokens === undefined) return pieces ? `about ${plural(pieces, 'token')}` : '';
  const cached = cachedTokens ? ` (${count(cachedTokens)} cached)` : '';
  return `${count(promptTokens)} in${cached}, ${count(completionTokens)} out`;
}
