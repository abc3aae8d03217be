import type { JSX } from 'preact';
import { CopyButton } from '../ui/CopyButton';

/** CommandLine shows a line to paste into a terminal; nothing if there is none. */
export function CommandLine({ name, text }: { name: string; text?: string }): JSX.Element | null {
  return text ? (
    <div class="code">
      <div class="code-head">
        <span>{name}</span>
        <CopyButton text={text} label={`Copy the ${name} line`} />
      </div>
      {/* It scrolls, so it must be reached by keyboard. */}
      <pre tabIndex={0} role="region" aria-label={`${name} line`}>
        <code>{text}</code>
      </pre>
    </div>
  ) : null;
}
