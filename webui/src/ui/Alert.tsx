import type { JSX } from 'preact';

/** Alert shows a failure, if there is one. */
export function Alert({ text }: { text: string | null | undefined }): JSX.Element | null {
  return text ? (
    <p class="note bad" role="alert">
      {text}
    </p>
  ) : null;
}
