"""What an application does with PyMySQL. The argument is the port of a writer endpoint."""

import sys

import pymysql

TEXT = "it's \\ 日本語 \U0001f600"


def main(port: int) -> None:
    with pymysql.connect(host="127.0.0.1", port=port, user="root") as root, root.cursor() as cursor:
        cursor.execute("CREATE DATABASE py")
        cursor.execute("CREATE TABLE py.notes (id INT AUTO_INCREMENT PRIMARY KEY, body TEXT)")
        cursor.execute("CREATE USER py IDENTIFIED BY 'secret'")
        cursor.execute("GRANT ALL ON py.* TO py")

    login = {"host": "127.0.0.1", "port": port, "user": "py", "password": "secret"}
    with pymysql.connect(**login, database="py") as session, session.cursor() as cursor:
        cursor.execute("START TRANSACTION")
        cursor.execute("INSERT INTO notes (body) VALUES (%s)", (TEXT,))
        session.commit()
        cursor.execute("INSERT INTO notes (body) VALUES (%s)", ("rolled back",))
        session.rollback()
    with pymysql.connect(**login, database="py") as session, session.cursor() as cursor:
        cursor.execute("SELECT body FROM notes")
        if (rows := cursor.fetchall()) != ((TEXT,),):
            sys.exit(f"unexpected rows: {rows}")


if __name__ == "__main__":
    main(int(sys.argv[1]))
