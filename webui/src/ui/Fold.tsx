import type { ComponentChildren, JSX } from 'preact';
import { useLayoutEffect, useRef, useState } from 'preact/hooks';
import { route } from '../lib/router';

interface Props {
  path: string; // the address that opens it
  title: string;
  hint: string;
  children: ComponentChildren;
}

/** Fold is a part of a page that is mounted, and so asks the node, only while it is open. */
export function Fold({ path, title, hint, children }: Props): JSX.Element {
  const element = useRef<HTMLDetailsElement>(null);
  const addressed = route.value[0] === path;
  const [open, setOpen] = useState(addressed);
  useLayoutEffect(() => {
    if (!addressed) return;
    setOpen(true);
    // The page's heading takes the focus in this frame, which scrolls to the top.
    const frame = requestAnimationFrame(() => element.current?.scrollIntoView());
    return () => cancelAnimationFrame(frame);
  }, [addressed]);
  return (
    <details ref={element} class={addressed ? 'fold addressed' : 'fold'} open={open} onToggle={(event) => setOpen(event.currentTarget.open)}>
      <summary>
        <strong>{title}</strong> {hint}
      </summary>
      {open && <div>{children}</div>}
    </details>
  );
}
