/** ResponseOrder keeps a slow response from overwriting the result of a later request. */
export class ResponseOrder {
  private started = 0;
  private applied = 0;

  /** begin marks the start of a request. Call its result when the response arrives: false means discard it. */
  begin(): () => boolean {
    const number = ++this.started;
    return () => {
      if (number < this.applied) return false;
      this.applied = number;
      return true;
    };
  }

  /** discardPending marks every request in flight as outdated, as it is after a write. */
  discardPending(): void {
    this.applied = ++this.started;
  }
}
